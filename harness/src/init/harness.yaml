# Project settings for the harness, shared by all developers and CI. Everything is optional: uncomment what you need.
# `harness config show` prints the settings in effect and where each comes from.

# Default options for `harness run`. Environment variables (HARNESS_K3S) override them; options (--k3s) override both.
#run:
#  k3s: file:bin/k3s        # the k3s to test: a file from your build, or release:v1.35.0+k3s1
#  accel: kvm               # fail instead of emulating guests
#  wait_for_host: 1h        # how long to wait for other labs on the same machine

# Which runs `harness notify` sends notifications for.
notify:
  when: [first-failure, recovered]

# Alert thresholds for `harness check`, typically run as a scheduled job.
check:
  window: 7d
  max_failure_rate: 0.3
  quarantine_days: 7

# Known failures: these tests still run and are reported, but do not block until the entry expires.
# `harness quarantine suggest` prints suggested entries.
#quarantine:
#  - scenario: cluster
#    mode: FM-1
#    owner: anna
#    reason: etcd loses its leader on the small runners
#    tracker: https://issues.example.org/12
#    expires: 2027-01-15
