id: RUNNER-LOST
kind: look-alike
name: the runner was lost, or the job hit its time limit
summary: >-
  The CI system stopped the job: it hit its time limit, or the runner was shut down or lost. If it was the time limit, find
  out what the job was waiting for.
class: resource
attribution: environment
worst_effect: machine-fails
signs:
  - name: runner-gone
    meaning: fatal_unless_recovered
    says: the runner was lost or shut down
    anchors: ["unner has received a shutdown signal", "ost communication with the server", "agent lost", "topped hearing from agent", "annot contact ", "ob failed (system failure)", "runner_system_failure", "gent was removed", "preempted", "pot interruption", "hosted runner encountered an error", "ChannelClosedException"]
    pattern: 'runner has received a shutdown signal|lost communication with the server|\(agent lost\)|[Ss]topped hearing from agent|Cannot contact \S+: (hudson|java|org)\.|Job failed \(system failure\)|runner_system_failure|Agent was removed|([Ii]nstance|VM|[Nn]ode|[Rr]unner).{0,60}\b(was |has been )preempted|[Ss]pot interruption|hosted runner encountered an error|ChannelClosedException'
    examples:
      - 'The runner has received a shutdown signal. This can happen when the runner service is stopped, or a manually started runner is canceled.'
      - 'The self-hosted runner: kvm-04 lost communication with the server. Verify the machine is running and has a healthy network connection.'
      - 'ERROR: Job failed (system failure): pods "runner-qx7ttpa-project-7-concurrent-0" not found'
      - 'Cannot contact kvm-agent-3: hudson.remoting.ChannelClosedException: Channel "unknown" is closing down or has closed down'
  - name: job-time-out
    meaning: fatal_unless_recovered
    says: the job hit its time limit
    anchors: ["exceeded the maximum execution time", "execution took longer than", "exceeded the timeout", "has timed out after", "ran longer than the maximum time", "uild timed out (after", "imeout has been exceeded", "nested steps due to timeout", "Too long with no output", "exceeded the maximum time limit", "No output has been received in the last", "timeout was exceeded", "rocess did not finish before", "stuck_or_timeout_failure", "ipeline timed out"]
    pattern: 'exceeded the maximum execution time|execution took longer than \S+|[Aa]ction .*has timed out after [0-9]+ minutes|ran longer than the maximum time|Build timed out \(after|Timeout has been exceeded|nested steps due to timeout|Too long with no output|exceeded the maximum time limit|No output has been received in the last|because the timeout was exceeded|Process did not finish before \S+ timeout|stuck_or_timeout_failure|[Pp]ipeline timed out'
    examples:
      - 'The job running on runner GitHub Actions 12 has exceeded the maximum execution time of 360 minutes.'
      - 'ERROR: Job failed: execution took longer than 1h0m0s seconds'
      - 'Build timed out (after 60 minutes). Marking the build as aborted.'
      - 'Too long with no output (exceeded 10m0s): context deadline exceeded'
      - '{"component":"entrypoint","level":"error","msg":"Process did not finish before 2h0m0s timeout"}'
  - name: runner-job-done
    meaning: recovery
    says: the job had succeeded
    anchors: ["Job succeeded", "result: Succeeded", "inished: SUCCESS"]
    pattern: 'Job succeeded|completed with result: Succeeded|Finished: SUCCESS'
    examples: ['Job succeeded', 'Job e2e completed with result: Succeeded', 'Finished: SUCCESS']
rules:
  - name: runner gone
    all: [[runner-gone]]
    unless_recovered_by: [runner-job-done, vm-test-passed]
    last_resort: true
    confidence: medium
    because: the CI system reports that the runner went away, and nothing in the job had failed before
  - name: time limit
    shows: symptom
    all: [[job-time-out]]
    unless_recovered_by: [runner-job-done, vm-test-passed]
    last_resort: true
    confidence: medium
    because: the CI system stopped the job at its time limit, and the evidence does not show why it took so long
looks_like: [FM-5]
check: "the job was still making progress when the CI system stopped it; otherwise its last step shows what it was waiting for"
remedy:
  - "if the runner was lost or shut down, check the host at that time (memory, disk, a reclaimed spot instance, an autoscaler, an evicted runner pod), then rerun the job"
  - "if the job hit its time limit, find out what the last step was waiting for, and give that wait a shorter timeout than the job's so that logs can still be collected"
  - "a job with emulated VMs (no KVM on the runner) takes ten times as long: check `ls -l /dev/kvm`"
remedy_if:
  - sign: job-time-out
    name: "the job hit its time limit"
    summary: "The CI system stopped the job at its time limit."
    remedy:
      - "find out what the last step was waiting for, and give that wait a shorter timeout than the job's so that logs can still be collected"
      - "a job with emulated VMs (no KVM on the runner) takes ten times as long: check `ls -l /dev/kvm`"
  - sign: runner-gone
    name: "the runner was lost or shut down"
    summary: "The CI system lost the runner, or the runner was shut down, while the job was running."
    remedy:
      - "check the runner's host at that time: if it was reclaimed, scaled down or evicted, the job is not at fault and a rerun should pass; if it ran out of memory or disk, a rerun will end the same way"
prevention:
  - every phase has its own timeout, and on SIGTERM a run collects what it can, stops its VMs and reports the result
references:
  - https://docs.github.com/en/actions/reference/limits
