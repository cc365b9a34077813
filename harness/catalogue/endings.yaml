# How jobs, tools and units report their results. Never a verdict by itself. A log that ends with a failure counts as failed,
# whatever else it contains, and only a log that ends with a success is healthy.
id: ENDINGS
kind: shared
name: results of jobs and tools
summary: How CI jobs, test and build tools, units and commands report their results.
class: state
attribution: product
signs:
  # CI systems
  - name: ci-error
    meaning: ending
    ending: {of: ci marks, scope: job, word: failed}
    says: the CI system marked this line as the job's error
    marked: true
    anchors: ["##[error]", "::error"]
    pattern: '\S'
  - name: github-exit
    meaning: ending
    ending: {of: github, scope: job, word: failed}
    says: a step of the GitHub job failed
    anchors: ["Process completed with exit code", "The operation was canceled", "The runner has received a shutdown signal", "has exceeded the maximum execution time", "The hosted runner lost communication", "The self-hosted runner"]
    pattern: '^(Error: )?(Process completed with exit code [1-9-]|The operation was canceled\.|The runner has received a shutdown signal|The job (running on runner .* )?has exceeded the maximum execution time|The (hosted|self-hosted) runner.* lost communication)'
    examples:
      - '##[error]Process completed with exit code 1.'
      - 'Error: Process completed with exit code 137.'
      - '##[error]The runner has received a shutdown signal. This can happen when the runner service is stopped, or a manually started runner is canceled.'
    not_examples: ['Process completed with exit code 0.']
  - name: gitlab-failed
    meaning: ending
    ending: {of: gitlab, scope: job, word: failed}
    says: the GitLab job failed
    anchors: ["ERROR: Job failed", "WARNING: Job failed"]
    pattern: '^(ERROR|WARNING): Job failed'
    examples:
      - 'ERROR: Job failed: exit code 1'
      - 'ERROR: Job failed (system failure): pods "runner" not found'
      - 'ERROR: Job failed: execution took longer than 1h0m0s seconds'
  - name: gitlab-passed
    meaning: ending
    ending: {of: gitlab, scope: job, word: passed}
    says: the GitLab job succeeded
    anchors: ["Job succeeded"]
    pattern: '^Job succeeded$'
    examples: ['Job succeeded']
    not_examples: ['the test says "Job succeeded"']
  - name: jenkins-failed
    meaning: ending
    ending: {of: jenkins, scope: job, word: failed}
    says: the Jenkins build failed
    anchors: ["Finished: FAILURE", "Finished: ABORTED", "Finished: UNSTABLE", "Finished: NOT_BUILT", "script returned exit code"]
    pattern: '^Finished: (FAILURE|ABORTED|UNSTABLE|NOT_BUILT)|^(ERROR: )?script returned exit code [1-9-]'
    examples: ['Finished: FAILURE', 'ERROR: script returned exit code 1', 'script returned exit code 137']
    not_examples: ['script returned exit code 0']
  - name: jenkins-passed
    meaning: ending
    ending: {of: jenkins, scope: job, word: passed}
    says: the Jenkins build succeeded
    anchors: ["Finished: SUCCESS"]
    pattern: '^Finished: SUCCESS'
    examples: ['Finished: SUCCESS']
  - name: azure-failed
    meaning: ending
    ending: {of: azure, scope: job, word: failed}
    says: a step of the Azure pipeline failed
    anchors: ["##vso[task.complete result=Failed", "task.logissue type=error", "exited with code", "Agent.JobStatus: Failed"]
    pattern: '^##vso\[task\.(complete result=Failed|logissue type=error)|^(Bash|PowerShell|Cmd\.exe|The process .+) (exited|failed) with (exit )?code .?[1-9]|Agent\.JobStatus: Failed'
    examples: ["Bash exited with code '1'.", '##vso[task.complete result=Failed;]tests failed']
    not_examples: ["Bash exited with code '0'."]
  - name: circleci-failed
    meaning: ending
    ending: {of: circleci, scope: job, word: failed}
    says: a step of the CircleCI job failed
    anchors: ["Exited with code ", "Too long with no output"]
    pattern: '^Exited with code (exit status )?[1-9]|^Too long with no output'
    examples: ['Exited with code exit status 1', 'Exited with code exit status 137', 'Too long with no output (exceeded 10m0s): context deadline exceeded']
    not_examples: ['Exited with code exit status 0']
  - name: buildkite-failed
    meaning: ending
    ending: {of: buildkite, scope: job, word: failed}
    says: the Buildkite command failed
    anchors: ["The command exited with status", "user command error", "rror: The command was interrupted", "The agent was lost"]
    pattern: 'rror: The command exited with status (-?[1-9])|^user command error: exit status [1-9]|rror: The command was interrupted|Exited with status -1 \(agent lost\)'
    examples: ['🚨 Error: The command exited with status 1', 'user command error: exit status 2']
    not_examples: ['Error: The command exited with status 0']
  - name: drone-failed
    meaning: ending
    ending: {of: drone, scope: job, word: failed}
    says: a step of the Drone or Woodpecker pipeline failed
    anchors: ["exit code ", "exit_code"]
    pattern: '^(\[[^\]]+\] )?(level=\w+ .*)?(uncaught error|execution failed|pipeline (failed|execution failed)|step .+ failed)\b.*exit[ _]code[ =:]*[1-9]|^\S+: exit code [1-9][0-9]*$|^exit code [1-9][0-9]*$'
    examples: ['exit code 1', 'integration: exit code 137', 'pipeline execution failed: exit code 1']
    not_examples: ['exit code 0']
  - name: travis-failed
    meaning: ending
    ending: {of: travis, scope: job, word: failed}
    says: the Travis (or GitHub script) command failed
    anchors: ["Your build exited with", "Your build has been", "exited with 1", "exited with 2"]
    pattern: '^Done\. Your build exited with [1-9]|^Your build has been stopped|^The command .+ exited with [1-9]'
    examples: ['Done. Your build exited with 1.', 'The command "./test.sh" exited with 1.']
  - name: travis-passed
    meaning: ending
    ending: {of: travis, scope: job, word: passed}
    says: the Travis build passed
    anchors: ["Your build exited with 0"]
    pattern: '^Done\. Your build exited with 0'
    examples: ['Done. Your build exited with 0.']
  - name: prow-failed
    meaning: ending
    ending: {of: prow, scope: job, word: failed}
    says: the Prow job failed
    anchors: ["Reporting job state 'failed'", "Some steps failed:"]
    pattern: '(^|\] +|msg=")(Reporting job state .failed|Some steps failed:)'
    examples: ["INFO[2026-11-21T03:40:00Z] Reporting job state 'failed' with reason 'executing_graph:step_failed'"]
  - name: prow-passed
    meaning: ending
    ending: {of: prow, scope: job, word: passed}
    says: the Prow job succeeded
    anchors: ["Reporting job state 'succeeded'"]
    pattern: '(^|\] +|msg=")Reporting job state .succeeded'
    examples: ["INFO[2026-11-21T03:40:00Z] Reporting job state 'succeeded'"]
  - name: kubernetes-test-failed
    meaning: ending
    ending: {of: e2e, scope: job, word: failed}
    says: the conformance tests failed
    anchors: ["Status: failed", "Test Suite Failed", "Summarizing"]
    pattern: '^Plugin: \S+ +Status: failed|^Test Suite Failed|^Summarizing [1-9][0-9]* Failure'
    examples: ['Plugin: e2e  Status: failed  Total: 345  Passed: 334  Failed: 11', 'Test Suite Failed']
  - name: kubernetes-test-passed
    meaning: ending
    ending: {of: e2e, scope: tool, word: passed, tests: true}
    says: the conformance tests passed
    anchors: ["Status: passed", "Test Suite Passed"]
    pattern: '^Plugin: \S+ +Status: passed|^Test Suite Passed'
    examples: ['Test Suite Passed']
  # Test tools
  - name: go-test-failed
    meaning: ending
    ending: {of: go test, scope: tool, word: failed}
    says: a Go test failed
    anchors: ["FAIL"]
    pattern: '^\s*--- FAIL: \S|^FAIL(\t|$)|^panic: test timed out after'
    examples: ['--- FAIL: TestMultimaster (301.77s)', '    --- FAIL: TestJoin/two (3.10s)', "FAIL\texample.org/e2e\t301.8s", FAIL]
    not_examples: ['FAILED TO FAIL', '--- PASS: TestFail (0.00s)']
  - name: go-test-passed
    meaning: ending
    ending: {of: go test, scope: tool, word: passed, tests: true}
    says: the Go tests passed
    anchors: ["ok  ", "PASS"]
    pattern: '^ok  \t\S+\t(\(cached\)|[0-9.]+s)|^PASS$'
    examples: ["ok  \texample.org/e2e\t12.3s", PASS]
    not_examples: ['--- PASS: TestOne (0.00s)']
  - name: ginkgo-failed
    meaning: ending
    ending: {of: e2e, scope: tool, word: failed}
    says: Ginkgo specs failed
    anchors: ["FAIL! "]
    pattern: '^FAIL! -.* [0-9]+ Passed'
    examples: ['FAIL! -- 3 Passed | 1 Failed | 0 Pending | 0 Skipped']
  - name: ginkgo-passed
    meaning: ending
    ending: {of: ginkgo, scope: tool, word: passed, tests: true}
    says: the Ginkgo specs passed
    anchors: ["SUCCESS! "]
    pattern: '^SUCCESS! -- [1-9][0-9]* Passed'
    examples: ['SUCCESS! -- 4 Passed | 0 Failed | 0 Pending | 0 Skipped']
  - name: pytest-failed
    meaning: ending
    ending: {of: pytest, scope: tool, word: failed}
    says: pytest tests failed
    anchors: [" failed in ", " failed, ", "FAILED ", "ERROR ", " error in ", " errors in ", "Interrupted: "]
    pattern: '^=* ?([0-9]+ \w+, )*[1-9][0-9]* (failed|errors?)\b.* in [0-9.]+s\b|^FAILED \S+::|^ERROR \S+::|^!+ Interrupted: '
    examples:
      - '=================== 1 failed, 3 passed in 12.31s ==================='
      - 'FAILED tests/test_join.py::test_two - AssertionError: no leader'
      - '1 failed in 0.12s'
    not_examples: ['======== 4 passed in 2.1s ========']
  - name: pytest-passed
    meaning: ending
    ending: {of: pytest, scope: tool, word: passed, tests: true}
    says: the pytest tests passed
    anchors: [" passed in ", " passed, "]
    pattern: '^=* ?[1-9][0-9]* passed\b.* in [0-9.]+s\b'
    unless: '[1-9][0-9]* (failed|errors?)\b'
    examples: ['======== 4 passed, 1 skipped in 2.1s ========', '4 passed in 2.1s']
  - name: unittest-failed
    meaning: ending
    ending: {of: unittest, scope: tool, word: failed}
    says: Python's unit tests failed
    anchors: ["FAILED ("]
    pattern: '^FAILED \((failures|errors|unexpected successes)=[0-9]'
    examples: ['FAILED (failures=1)', 'FAILED (errors=2)']
  - name: tap-failed
    meaning: ending
    ending: {of: TAP, scope: tool, word: failed}
    says: a test failed (TAP)
    anchors: ["not ok ", "Bail out!", "Result: FAIL", "# fail ", "ooks like you failed"]
    pattern: '^\s*not ok [0-9]+|^Bail out!|^Result: FAIL|^# fail +[1-9]|^# Looks like you failed [1-9]'
    unless: '# *(TODO|SKIP|todo|skip)\b'
    examples: ['not ok 3 - the second server joins', 'Bail out! no VM', 'Result: FAIL']
    not_examples: ['not ok 4 - later # TODO not written', 'ok 3 - it is not ok 7']
  - name: tap-passed
    meaning: ending
    ending: {of: TAP, scope: tool, word: passed, tests: true}
    says: all tests passed (TAP)
    anchors: ["Result: PASS"]
    pattern: '^Result: PASS'
    examples: ['Result: PASS']
  - name: tap-planned
    meaning: ending
    ending: {of: TAP plan, scope: tool, word: planned}
    says: the number of tests was announced (TAP)
    anchors: ["1..1", "1..2", "1..3", "1..4", "1..5", "1..6", "1..7", "1..8", "1..9"]
    pattern: '^1\.\.(?P<who>[0-9]+)\s*$'
    examples: ['1..4']
  - name: tap-completed
    meaning: ending
    ending: {of: TAP plan, scope: tool, word: completed, tests: true}
    says: the last of the announced tests passed (TAP)
    anchors: ["ok 1", "ok 2", "ok 3", "ok 4", "ok 5", "ok 6", "ok 7", "ok 8", "ok 9"]
    pattern: '^ok (?P<who>[0-9]+)\b'
    unless: '# *(SKIP|skip)\b'
    examples: ['ok 4 a volume is provisioned']
  - name: bats-failed
    meaning: ending
    ending: {of: bats, scope: tool, word: failed}
    says: bats tests failed
    anchors: [" tests, ", " test, ", "(in test file "]
    pattern: '^[1-9][0-9]* tests?, [1-9][0-9]* failures?\b|^# ?\(in test file '
    examples: ['12 tests, 1 failure', '# (in test file test/join.bats, line 12)']
    not_examples: ['12 tests, 0 failures']
  - name: bats-passed
    meaning: ending
    ending: {of: bats, scope: tool, word: passed, tests: true}
    says: the bats tests passed
    anchors: [" 0 failures"]
    pattern: '^[1-9][0-9]* tests?, 0 failures'
    examples: ['12 tests, 0 failures']
  - name: junit-failed
    meaning: ending
    ending: {of: junit, scope: tool, word: failed}
    says: tests failed (JUnit)
    anchors: ["Failures: ", "failures=", "BUILD FAILURE", "BUILD FAILED", "errors="]
    pattern: 'Tests run: [0-9]+, (Failures: [1-9]|Failures: 0, Errors: [1-9])|BUILD (FAILURE|FAILED)\b|<testsuites?\b.*\b(failures|errors)="[1-9]'
    examples: ['[ERROR] Tests run: 5, Failures: 1, Errors: 0, Skipped: 0', 'BUILD FAILED in 12s', '<testsuite name="e2e" tests="4" failures="1" errors="0">']
    not_examples: ['Tests run: 5, Failures: 0, Errors: 0, Skipped: 0', '<testsuite name="e2e" tests="4" failures="0" errors="0">']
  - name: junit-passed
    meaning: ending
    ending: {of: junit, scope: tool, word: passed}
    says: the tests passed (JUnit)
    anchors: ["BUILD SUCCESS"]
    pattern: 'BUILD SUCCESS(FUL)?\b'
    examples: ['BUILD SUCCESSFUL in 12s', '[INFO] BUILD SUCCESS']
  - name: ctest-failed
    meaning: ending
    ending: {of: ctest, scope: tool, word: failed}
    says: ctest tests failed
    anchors: ["The following tests FAILED", " tests failed out of", "Errors while running CTest"]
    pattern: '^The following tests FAILED|tests passed, [1-9][0-9]* tests failed out of|^Errors while running CTest'
    examples: ['The following tests FAILED:', '50% tests passed, 1 tests failed out of 2']
    not_examples: ['100% tests passed, 0 tests failed out of 2']
  - name: ctest-passed
    meaning: ending
    ending: {of: ctest, scope: tool, word: passed, tests: true}
    says: the ctest tests passed
    anchors: ["0 tests failed out of"]
    pattern: '^100% tests passed, 0 tests failed out of [1-9]'
    examples: ['100% tests passed, 0 tests failed out of 2']
  - name: cargo-failed
    meaning: ending
    ending: {of: cargo, scope: tool, word: failed}
    says: the cargo tests or build failed
    anchors: ["test result: FAILED", "rror: test failed, to rerun", "rror: test run failed", "rror: could not compile", "tests run: "]
    pattern: '^test result: FAILED|^error: (test failed, to rerun|test run failed|could not compile)|^ *Summary \[.*tests? run: .*[1-9][0-9]* (failed|timed out)'
    examples: ['test result: FAILED. 3 passed; 1 failed; 0 ignored', 'error: test run failed', '     Summary [   1.2s] 10 tests run: 9 passed, 1 failed, 0 skipped']
  - name: cargo-passed
    meaning: ending
    ending: {of: cargo, scope: tool, word: passed, tests: true}
    says: the cargo tests passed
    anchors: ["test result: ok.", "tests run: "]
    pattern: '^test result: ok\. [1-9]|^ *Summary \[.*tests? run: [1-9][0-9]* passed'
    unless: '[1-9][0-9]* (failed|timed out)'
    examples: ['test result: ok. 4 passed; 0 failed', '     Summary [   1.2s] 10 tests run: 10 passed, 0 skipped']
  - name: kola-failed
    meaning: ending
    ending: {of: kola, scope: tool, word: failed}
    says: a kola test failed
    anchors: ["harness: test suite failed", "FAIL: ", "FAIL, output in "]
    pattern: 'harness: test suite failed|^FAIL: \S+ \([0-9hm.]+s\)|^FAIL, output in '
    examples: ['Error: harness: test suite failed', 'FAIL: pxe-offline-install.bios (1m33.204s)', 'FAIL, output in tmp/kola/qemu']
  - name: kola-passed
    meaning: ending
    ending: {of: kola, scope: tool, word: passed, tests: true}
    says: the kola tests passed
    anchors: ["PASS, output in "]
    pattern: '^PASS, output in '
    examples: ['PASS, output in tmp/kola/qemu']
  - name: kola-passed-on-rerun
    meaning: ending
    ending: {of: kola, scope: job, word: passed}
    says: the failed kola tests passed on rerun
    anchors: ["PASS, output in "]
    pattern: '^PASS, output in \S*rerun'
    examples: ['PASS, output in tmp/kola/rerun']
    not_examples: ['PASS, output in tmp/kola/qemu']
  - name: passed-on-rerun
    meaning: contributing
    says: a test passed only on rerun
    anchors: ["PASS, output in ", " rerun in ", " reruns in ", " flaky", "FLAKY", "Flakes: "]
    pattern: '^PASS, output in \S*rerun|\b[1-9][0-9]* passed, .*\b[1-9][0-9]* reruns? in |passed \([1-9][0-9]* flaky|^ *[1-9][0-9]* flaky$|\bFLAKY, failed in |Flakes: [1-9]'
    examples: ['PASS, output in tmp/kola/rerun', '======= 4 passed, 1 rerun in 12.31s =======', '     Summary [   9.1s] 12 tests run: 12 passed (1 flaky), 0 skipped', '  1 flaky']
    not_examples: ['======= 4 passed in 12.31s =======', 'PASS, output in tmp/kola']
  - name: vm-driver-failed
    meaning: ending
    ending: {of: nixos test, scope: job, word: failed}
    says: the VM test failed
    anchors: ["error: builder for ", "error: build of ", "uilding of ", "rror: Cannot build ", "failed with exit code ", "test script failed"]
    pattern: '^error: builder for .*failed (with exit code|due to)|^error: build of .* failed|^(error: )?building of .* timed out after [0-9]+ seconds|^error: Cannot build |^!!! test script failed'
    examples:
      - "error: builder for '/nix/store/abc-vm-test-run-k3s.drv' failed with exit code 1;"
      - "error: building of '/nix/store/abc-vm-test-run-k3s.drv' timed out after 3600 seconds"
  - name: vm-driver-passed
    meaning: ending
    ending: {of: nixos test, scope: job, word: passed}
    says: the VM test passed
    anchors: ["test script finished in", "finished: run the VM test script"]
    pattern: '^\(?(test script finished in|finished: run the VM test script)'
    examples: ['test script finished in 210.84s', '(finished: run the VM test script, in 210.84 seconds)']
  - name: assertion-failed
    meaning: ending
    ending: {of: assertion, scope: command, word: failed}
    says: an assertion failed
    anchors: ["AssertionError", "ssertion ", "Error Trace:"]
    pattern: '^(\w+\.)*AssertionError\b|[Aa]ssertion .*failed|^\s*Error Trace:'
    examples: ['AssertionError: no leader', '        	Error Trace:	multimaster_test.go:214']
  # Orchestrators
  - name: ansible-failed
    meaning: ending
    ending: {of: ansible, scope: tool, word: failed}
    says: an Ansible task failed
    anchors: ["fatal: ["]
    pattern: '^fatal: \[(?P<who>[^\]]+)\]: (FAILED|UNREACHABLE)!'
    examples:
      - 'fatal: [10.91.4.11]: FAILED! => {"changed": false, "msg": "non-zero return code", "rc": 1}'
      - 'fatal: [srv-1]: UNREACHABLE! => {"changed": false, "msg": "Failed to connect to the host via ssh"}'
  - name: ansible-recap-failed
    meaning: ending
    ending: {of: ansible, scope: tool, word: failed}
    says: Ansible did not complete all tasks on a host
    anchors: ["unreachable="]
    pattern: '^(?P<who>\S+) +: ok=[0-9]+ .*(unreachable=[1-9]|failed=[1-9])'
    examples:
      - 'srv-1                      : ok=12   changed=3    unreachable=0    failed=1    skipped=2    rescued=0    ignored=0'
    not_examples:
      - 'srv-1                      : ok=12   changed=3    unreachable=0    failed=0    skipped=2    rescued=0    ignored=0'
  - name: ansible-passed
    meaning: ending
    ending: {of: ansible, scope: tool, word: passed}
    says: Ansible completed all tasks on a host
    anchors: ["unreachable=0"]
    pattern: '^(?P<who>\S+) +: ok=[0-9]+ +changed=[0-9]+ +unreachable=0 +failed=0\b'
    examples: ['srv-1                      : ok=12   changed=3    unreachable=0    failed=0    skipped=2    rescued=0    ignored=0']
  - name: command-error
    meaning: ending
    # Excludes a service's journal: the service may be restarted.
    sources: [build, curl, ssh, qemu, harness, program]
    ending: {of: command, scope: command, word: failed}
    says: a command exited with an error
    anchors: ["Error: "]
    pattern: '^(│ |\| )?Error: \S'
    unless: 'Process completed with exit code|exited with status'
    examples: ['│ Error: timeout while waiting for state to become ready', 'Error: cluster container is not running']
  - name: terraform-passed
    meaning: ending
    ending: {of: terraform, scope: tool, word: passed}
    says: terraform apply completed
    anchors: ["Apply complete! Resources", "Destroy complete! Resources"]
    pattern: '^(Apply|Destroy) complete! Resources'
    examples: ['Apply complete! Resources: 3 added, 0 changed, 0 destroyed.']
  - name: make-failed
    meaning: ending
    ending: {of: make, scope: tool, word: failed}
    says: make failed
    anchors: ["*** ", "ninja: build stopped"]
    pattern: '^(g?make(\[[0-9]+\])?: )?\*\*\* .*(Error -?[0-9]+|Stop\b|Killed|Terminated|Interrupt|Segmentation fault)|^ninja: build stopped'
    unless: '\(ignored\)$'
    examples: ['make: *** [Makefile:12: test] Error 1', "make[1]: *** No rule to make target 'x'.  Stop."]
    not_examples: ['make: [Makefile:12: clean] Error 1 (ignored)']
  - name: kubectl-failed
    meaning: ending
    ending: {of: kubectl, scope: command, word: failed}
    says: kubectl failed
    anchors: ["timed out waiting for the condition", "Error from server", "must be logged in to the server", "The connection to the server", "Unable to connect to the server"]
    pattern: '^(error: )?timed out waiting for the condition|^Error from server|^error: .*(timed out waiting for the condition|must be logged in to the server)|^The connection to the server \S+ was refused|^Unable to connect to the server'
    unless: '^The connection to the server \S+ was refused|^Unable to connect to the server: .*connection refused|^Error from server \(ServiceUnavailable\): (the server is currently unable to handle the request( \(\w+ \w+\.metrics\.k8s\.io\))?|apiserver not ready|starting)$'
    examples: ['error: timed out waiting for the condition on nodes/agent-2', 'Error from server: etcdserver: leader changed', 'error: You must be logged in to the server (Unauthorized)']
  - name: api-not-up
    meaning: ending
    ending: {of: api, scope: command, word: failed}
    says: kubectl failed
    anchors: ["The connection to the server", "Unable to connect to the server", "Error from server"]
    pattern: '^The connection to the server \S+ was refused|^Unable to connect to the server: .*connection refused|^Error from server \(ServiceUnavailable\): (the server is currently unable to handle the request|apiserver not ready|starting)$'
    examples: ['The connection to the server 127.0.0.1:6443 was refused - did you specify the right host or port?']
  - name: api-answers
    meaning: ending
    ending: {of: api, scope: command, word: recovered}
    says: the API server answered
    anchors: [" Ready ", " condition met", "successfully rolled out"]
    pattern: '^\S+ +Ready +\S+ +[0-9]+[smhdy]\S* +v1\.|^\S+ condition met|successfully rolled out$'
    examples: ['node/server-1 condition met']
  - name: kubectl-passed
    meaning: ending
    ending: {of: kubectl, scope: tool, word: passed}
    says: kubectl wait succeeded
    anchors: [" condition met"]
    pattern: '^(node|pod|deployment|daemonset|statefulset|job|customresourcedefinition)\S*/\S+ condition met'
    examples: ['node/server-1 condition met', 'deployment.apps/coredns condition met']
  - name: rolled-out
    meaning: ending
    ending: {of: kubectl, scope: command, word: recovered}
    says: a rollout completed, so kubectl works
    anchors: ["successfully rolled out"]
    pattern: '^(deployment|daemon set) \S+ successfully rolled out'
    examples: ['deployment "coredns" successfully rolled out']
  - name: vm-not-made
    meaning: ending
    ending: {of: VM tool, scope: tool, word: failed}
    says: the VM was not created or did not respond
    anchors: ["launch failed", "rror while creating domain", "An error occurred in the underlying", "Timed out while waiting for the machine", "rror: Failed to start domain", "SSH command responded", "cluster creation FAILED", "luster creation FAILED", "ERROR: failed to create cluster"]
    pattern: '^launch failed|^Error while creating domain|^Timed out while waiting for the machine to boot|^error: Failed to start domain|^The (following )?SSH command responded with a non-zero|[Cc]luster creation FAILED|^ERROR: failed to create cluster'
    examples: ['launch failed: The following errors occurred:', 'Error while creating domain: Error saving the server', 'FATA[0052] Cluster creation FAILED, all changes have been rolled back!']
  - name: cluster-made
    meaning: ending
    ending: {of: VM tool, scope: tool, word: passed}
    says: the cluster was created
    anchors: ["created successfully!", "kubectl context to ", "kubectl is now configured"]
    pattern: "Cluster '[^']+' created successfully!|^Set kubectl context to |kubectl is now configured to use"
    examples: ["INFO[0019] Cluster 'lab' created successfully!", 'Set kubectl context to "kind-lab"']
  - name: health-check-failed
    meaning: ending
    ending: {of: health check, scope: command, word: failed}
    says: a health check did not pass in time
    anchors: ["healthcheck error: ", "context deadline exceeded"]
    pattern: '^healthcheck error: |^([Ee]rror: )?(rpc error: code = DeadlineExceeded desc = )?context deadline exceeded$'
    examples: ['healthcheck error: rpc error: code = DeadlineExceeded desc = context deadline exceeded', 'context deadline exceeded']
    not_examples: ['dial tcp 10.0.0.1:6443: context deadline exceeded, will try again']
  - name: ping-unanswered
    meaning: ending
    ending: {of: ping, scope: command, word: failed}
    says: a ping got no answer
    anchors: ["100% packet loss", "100.0% packet loss"]
    pattern: '\b100(\.0)?% packet loss'
    examples: ['3 packets transmitted, 0 received, +3 errors, 100% packet loss, time 2041ms']
  - name: ping-answered
    meaning: ending
    ending: {of: ping, scope: command, word: recovered}
    says: a ping was answered
    anchors: [" 0% packet loss", " 0.0% packet loss"]
    pattern: ' 0(\.0)?% packet loss'
    examples: ['3 packets transmitted, 3 received, 0% packet loss, time 2003ms']
  - name: metrics-not-up
    meaning: ending
    ending: {of: metrics, scope: command, word: failed}
    says: kubectl failed to get metrics
    anchors: ["metrics.k8s.io)", "etrics API not available"]
    pattern: '^Error from server \(ServiceUnavailable\).*metrics\.k8s\.io\)|^error: [Mm]etrics API not available'
    examples: ['error: Metrics API not available']
  - name: metrics-not-due
    meaning: ending
    ending: {of: metrics, scope: command, word: recovered}
    says: there are metrics, or the cluster is too young to have any
    anchors: [" Ready ", "CPU(cores)", " condition met", "successfully rolled out"]
    pattern: '^\S+ +Ready +\S+ +([0-9]+s|[12]m[0-9]*s?) +v1\.|^NAME(SPACE +NAME)? +CPU\(cores\)|^\S+ condition met|successfully rolled out$'
    examples: ['server-1   Ready   control-plane   71s   v1.33.1+k3s1']
    not_examples: ['server-1   Ready   control-plane   212d   v1.33.1+k3s1']
  # Units
  - name: unit-failed
    meaning: ending
    sources: [systemd]
    ending: {of: unit, scope: unit, word: failed}
    says: a systemd unit failed
    anchors: ["ailed with result ", "Active: failed", "Unit entered failed state"]
    pattern: '(?P<who>[\w@.\\:-]+\.(service|mount|socket|timer|target)): (Failed with result|Unit entered failed state)|^\s*Active: failed'
    recovered_by: [k3s-up, node-ready]
    examples: ["kubelet.service: Failed with result 'exit-code'.", "     Active: failed (Result: exit-code) since Sat 2026-11-21 02:44:00 UTC; 1min ago"]
  - name: unit-job-failed
    meaning: ending
    sources: [systemd]
    ending: {of: unit, scope: unit, word: failed}
    says: systemd could not start a unit
    anchors: ["Job for ", "Failed to start ", "Dependency failed for "]
    pattern: '^Job for (?P<who>\S+) (failed|canceled)|^(\[FAILED\] )?Failed to start \S|^(\[DEPEND\] )?Dependency failed for \S'
    recovered_by: [k3s-up, node-ready]
    examples: ['Job for k3s.service failed because the control process exited with error code.', '[FAILED] Failed to start k3s.service - Lightweight Kubernetes.']
  - name: unit-restarts
    meaning: ending
    sources: [systemd]
    ending: {of: unit, scope: unit, word: failed}
    says: a systemd unit was restarted repeatedly
    anchors: ["restart counter is at ", "tart request repeated too quickly"]
    pattern: '(?P<who>[\w@.\\:-]+\.service): (Scheduled restart job, restart counter is at ([3-9]|[1-9][0-9]+)\b|[Ss]tart request repeated too quickly)'
    recovered_by: [k3s-up, node-ready]
    examples: ['kubelet.service: Scheduled restart job, restart counter is at 9.']
    not_examples: ['kubelet.service: Scheduled restart job, restart counter is at 1.']
  # States
  - name: pod-failing
    meaning: ending
    ending: {of: pod, scope: state, word: failed}
    says: a pod is failing to start
    anchors: [CrashLoopBackOff, ImagePullBackOff, ErrImagePull, FailedScheduling, CreateContainerConfigError, CreateContainerError, RunContainerError, OOMKilled, Evicted, FailedCreatePodSandBox, CreatePodSandboxError, "Back-off restarting failed container"]
    # Once or twice is normal for a starting pod that waits for another.
    pattern: '(^|\s)(?P<who>[a-z0-9][a-z0-9.-]*) +[0-9]+/[1-9][0-9]* +(Init:)?(CrashLoopBackOff|ImagePullBackOff|ErrImagePull|CreateContainer(Config)?Error|RunContainerError|OOMKilled|Evicted)\b|BackOff +\S+ \(x([3-9]|[1-9][0-9]+) over .*Back-off restarting failed container|\b(CrashLoopBackOff|ImagePullBackOff|ErrImagePull|FailedScheduling|CreateContainer(Config)?Error|RunContainerError|OOMKilled|Evicted|FailedCreatePodSandBox|CreatePodSandboxError)\b'
    unless: '(FailedScheduling|FailedCreatePodSandBox) +pod/|FailedScheduling\b.*(node\.kubernetes\.io/not-ready|kubernetes\.io/uninitialized|no nodes available)|(FailedCreatePodSandBox|CreatePodSandboxError)\b.*subnet\.env: no such file|Failed +[0-9]\w+ +kubelet +Error: (ErrImagePull|ImagePullBackOff)'
    examples: ['kube-system   coredns-5c8d7f6b44-lm2qx   0/1     CrashLoopBackOff   7   31m']
  - name: pod-waits-for-node
    meaning: ending
    ending: {of: pod start, scope: state, word: failed}
    says: a pod is waiting for a node, its network or its image
    anchors: [FailedScheduling, FailedCreatePodSandBox, CreatePodSandboxError, ErrImagePull, ImagePullBackOff]
    pattern: &first_attempt 'FailedScheduling\b.*(node\.kubernetes\.io/not-ready|kubernetes\.io/uninitialized|no nodes available)|(FailedCreatePodSandBox|CreatePodSandboxError)\b.*subnet\.env: no such file|Failed +[0-9]\w+ +kubelet +Error: (ErrImagePull|ImagePullBackOff)'
    examples: ['  Warning  FailedScheduling  40s  default-scheduler  0/1 nodes are available: 1 node(s) had untolerated taint {node.kubernetes.io/not-ready: }.']
  - name: pod-event-failed
    meaning: ending
    ending: {of: pod event, scope: state, word: failed}
    says: a pod is failing to start
    anchors: [FailedScheduling, FailedCreatePodSandBox]
    pattern: '(FailedScheduling|FailedCreatePodSandBox) +pod/(?P<who>\S+)'
    unless: *first_attempt
    examples: ['default   3m   Warning   FailedScheduling   pod/web-0   0/1 nodes are available: 1 Insufficient cpu.']
  - name: pod-event-passed
    meaning: ending
    ending: {of: pod event, scope: state, word: recovered}
    says: the pod has found a node or has started
    anchors: ["Successfully assigned", "Started container"]
    pattern: '(Scheduled|Started) +pod/(?P<who>\S+)'
    examples: ['default   2m   Normal   Scheduled   pod/web-0   Successfully assigned default/web-0 to n1']
  - name: pod-found-node
    meaning: ending
    ending: {of: pod start, scope: state, word: recovered}
    says: a pod has started on a node
    anchors: ["Started container", "Observed pod startup duration", "successfully rolled out", " Running "]
    pattern: 'Started container|Observed pod startup duration|successfully rolled out| [1-9][0-9]*/[1-9][0-9]* +Running '
    examples: ['  Normal   Started             4m2s                 kubelet   Started container web']
  - name: pod-in-error
    meaning: ending
    ending: {of: pod, scope: state, word: failed}
    says: a pod exited with an error
    anchors: [" Error ", " Init:Error ", " Unknown ", " StartError ", " ContainerStatusUnknown ", " DeadlineExceeded "]
    pattern: '(^|\s)(?P<who>[a-z0-9][a-z0-9.-]*) +[0-9]+/[1-9][0-9]* +(Init:|Start)?(Error|Unknown|ContainerStatusUnknown|DeadlineExceeded) +[0-9]+( \([^)]*\))? +[0-9]+[smhd]'
    examples: ['apply-k3s-server-on-srv-1-with-7af95   0/1     Error       0          14m', 'kube-system   web-0   1/2   Error   3 (41s ago)   2m10s']
    not_examples: ['web-0   1/1     Running     0          14m']
  - name: talos-not-bootstrapped
    meaning: ending
    ending: {of: talos, scope: state, word: failed}
    says: etcd is waiting for the cluster to be bootstrapped
    anchors: ["etcd is waiting to join the cluster"]
    pattern: 'etcd is waiting to join the cluster, if this node is the first'
    examples: ['etcd is waiting to join the cluster, if this node is the first node in the cluster, please run `talosctl bootstrap` against one of the following IPs:']
  - name: volume-not-mounted
    meaning: ending
    ending: {of: volume, scope: state, word: failed}
    says: a pod is waiting for its volume
    anchors: [FailedAttachVolume, FailedMount]
    # A starting pod may have to wait for a mount once.
    pattern: '\bFailedAttachVolume\b|\bFailedMount +\S+ \(x[0-9]+ over '
    examples: ['  Warning  FailedMount         4m54s (x2 over 7m9s) kubelet   Unable to attach or mount volumes: unmounted volumes=[data]']
    not_examples: ['  Warning  FailedMount  12s  kubelet  MountVolume.SetUp failed for volume "config"']
  - name: volume-mounted
    meaning: ending
    ending: {of: volume, scope: state, word: recovered}
    says: a container started, so its volumes are mounted
    anchors: ["Started container"]
    pattern: '\bStarted +[0-9]\S*( \(x[0-9]+ over \S+\))? +kubelet\S* +Started container\b'
    examples: ['  Normal   Started             4m2s                 kubelet   Started container web']
  - name: pod-waiting
    meaning: ending
    ending: {of: pod, scope: state, word: failed}
    says: a pod has been waiting for minutes
    anchors: ["Pending ", "ContainerCreating ", "PodInitializing ", "Init:"]
    pattern: '(^|\s)(?P<who>[a-z0-9][a-z0-9.-]*) +0/[1-9][0-9]* +(Pending|ContainerCreating|PodInitializing|Init:[0-9]\S*) +[0-9]+( \([^)]*\))? +([5-9]m|[0-9]{2,}m|[0-9]+[hd])'
    examples: ['kube-system   coredns-5c8d7f6b44-lm2qx   0/1     Pending   0          31m']
    not_examples: ['kube-system   coredns-5c8d7f6b44-lm2qx   0/1     Pending   0          31s']
  - name: pod-started
    meaning: ending
    ending: {of: pod, scope: state, word: recovered}
    says: a waiting pod has started
    anchors: [" Running ", " Completed "]
    pattern: &running '(^|\s)(?P<who>[a-z0-9][a-z0-9.-]*) +([1-9][0-9]*/[1-9][0-9]* +Running|0/[1-9][0-9]* +Completed) +[0-9]+( \([^)]*\))? +[0-9]+[smhd]'
    examples: ['kube-system   coredns-5c8d7f6b44-lm2qx   1/1     Running   0          33m']
    not_examples: ['kube-system   coredns-5c8d7f6b44-lm2qx   0/1     Running   0          33m']
  - name: pod-of-event-runs
    meaning: ending
    ending: {of: pod event, scope: state, word: recovered}
    says: the pod runs
    anchors: [" Running ", " Completed "]
    pattern: *running
    examples: ['default   web-0   1/1   Running   0   3m']
  - name: job-waiting
    meaning: ending
    ending: {of: job of the cluster, scope: state, word: failed}
    says: a Job or Deployment has been pending for minutes
    anchors: [" 0/1 ", " 0/2 ", " 0/3 "]
    pattern: '^(\S+ +)?(?P<who>[a-z0-9][a-z0-9.-]*) +((Running|Failed|Suspended) +)?0/[1-9] +([0-9]+ +0 +)?([5-9]m|[0-9]{2,}m|[0-9]+[hd])[0-9smhd]*( |$)'
    examples:
      - 'apply-k3s-server-on-srv-1-with-3f0c9   0/1           15m        15m'
      - 'system-upgrade   apply-k3s-agent-on-gw-2-with-51aa0   Failed   0/1   22m   22m'
      - 'coredns   0/1     1            0           12m'
    not_examples: ['apply-k3s-server-on-srv-1-with-3f0c9   0/1           15s        15s', 'coredns-5c8d7f6b44-lm2qx   0/1     Running   0          31m']
  - name: job-done
    meaning: ending
    ending: {of: job of the cluster, scope: state, word: recovered}
    says: a pending Job or Deployment has completed
    anchors: [" 1/1 ", " 2/2 ", " 3/3 "]
    pattern: '^(\S+ +)?(?P<who>[a-z0-9][a-z0-9.-]*) +(Complete +)?(1/1|2/2|3/3) +([0-9]+ +[0-9]+ +)?[0-9]+[smhd]'
    examples:
      - 'apply-k3s-server-on-srv-1-with-3f0c9   1/1           48s        16m'
      - 'coredns   1/1     1            1           14m'
    not_examples: ['coredns-5c8d7f6b44-lm2qx   1/1     Running   0          31m']
  - name: job-out-of-time
    meaning: ending
    ending: {of: job of the cluster, scope: state, word: failed}
    says: a Kubernetes Job did not finish in time, or failed too many times
    anchors: ["longer than specified deadline", "specified backoff limit", "BackoffLimitExceeded"]
    pattern: 'Job was active longer than specified deadline|Job has reached the specified backoff limit|\bBackoffLimitExceeded\b'
    examples: ['  Warning  DeadlineExceeded  3m23s  job-controller  Job was active longer than specified deadline']
  - name: node-is-ready
    meaning: ending
    ending: {of: node, scope: state, word: passed}
    says: nodes are listed as Ready
    anchors: [" Ready "]
    pattern: '^(\W*|\s*[\w.-]+: +)(?P<who>[a-z0-9][a-z0-9.-]*) +Ready +\S+ +[0-9]+[smhdy]\S* +v1\.'
    examples: ['pool1-a   Ready    control-plane,etcd,master   4m10s   v1.24.4+k3s1']
    not_examples: ['pool1-a   Ready,SchedulingDisabled   <none>   4m10s   v1.24.4+k3s1']
  - name: node-not-ready
    meaning: ending
    ending: {of: node, scope: state, word: failed}
    says: a node is not Ready
    anchors: [NotReady, " Unknown", "Kubelet stopped posting"]
    pattern: '^(\W*|\s*[\w.-]+: +)(node/)?(?P<who>[a-z0-9][a-z0-9.-]*) +(NotReady\b|Unknown(,\w+)? +\S+ +[0-9]+[smhdy]\S* +(v1\.|$))|KubeletNotReady|Kubelet stopped posting node status'
    unless: 'Node became not ready'
    examples: ['agent-2    NotReady   <none>   12m   v1.31.4+k3s1', 'agent-2    Unknown   <none>   12m   v1.31.4+k3s1']
  - name: node-condition-met
    meaning: ending
    ending: {of: node, scope: state, word: recovered}
    says: a node became Ready
    anchors: [" condition met"]
    pattern: '^node/(?P<who>\S+) condition met'
    examples: ['node/agent-2 condition met']
  # A starting or restarting node is not Ready for a moment.
  - name: node-became-not-ready
    meaning: ending
    ending: {of: node event, scope: state, word: failed}
    says: a node stopped being Ready
    anchors: [NodeNotReady, "Node became not ready"]
    pattern: '\bNodeNotReady\b|Node became not ready'
    examples: ['  Normal   NodeNotReady  3m   node-controller  Node agent-2 status is now: NodeNotReady']
  - name: node-became-ready
    meaning: ending
    ending: {of: node event, scope: state, word: recovered}
    says: a node became Ready again
    anchors: [NodeReady, "just became ready", " condition met", " Ready "]
    pattern: '\bNodeReady\b|just became ready|^node/\S+ condition met|^\S+ +Ready +\S+ +[0-9]+[smhdy]\S* +v1\.'
    examples: ['  Normal   NodeReady  2m   kubelet  Node agent-2 status is now: NodeReady']
  # Exit codes that say more than "it failed"
  - name: exit-124
    meaning: ending
    ending: {of: exit code, scope: command, word: failed}
    says: "exit code 124: stopped by timeout(1) at its time limit"
    anchors: ["xit code 124", "xit status 124", "with code 124", "exitCode", "xit Code:", "status=124", "returned 124"]
    pattern: '([Ee]xit (code|status)|with code|returned|status=)[ :=]*.?124\b|exitCode\W{1,3}124\b|Exit Code: +124\b'
    examples: ['command exited with exit code 124']
  - name: exit-126
    meaning: ending
    ending: {of: exit code, scope: command, word: failed}
    says: "exit code 126: the command was found but could not be executed"
    anchors: ["xit code 126", "xit status 126", "with code 126", "exitCode", "xit Code:", "status=126", "returned 126"]
    pattern: '([Ee]xit (code|status)|with code|returned|status=)[ :=]*.?126\b|exitCode\W{1,3}126\b|Exit Code: +126\b'
    examples: ['##[error]Process completed with exit code 126.']
  - name: exit-127
    meaning: ending
    ending: {of: exit code, scope: command, word: failed}
    says: "exit code 127: the command was not found"
    anchors: ["xit code 127", "xit status 127", "with code 127", "exitCode", "xit Code:", "status=127", "returned 127"]
    pattern: '([Ee]xit (code|status)|with code|returned|status=)[ :=]*.?127\b|exitCode\W{1,3}127\b|Exit Code: +127\b'
    # A unit may be started again.
    unless: '\.service: [Mm]ain process exited'
    examples: ['exit status 127']
  - name: exit-137
    meaning: ending
    ending: {of: exit code, scope: command, word: failed}
    says: "exit code 137: killed (SIGKILL), usually by the kernel for lack of memory or by a runner at its time limit"
    anchors: ["xit code 137", "xit status 137", "with code 137", "exitCode", "xit Code:", "status=137", "returned 137"]
    pattern: '([Ee]xit (code|status)|with code|returned|status=)[ :=]*.?137\b|exitCode\W{1,3}137\b|Exit Code: +137\b'
    examples: ['{"terminated":{"exitCode":137,"reason":"OOMKilled"}}', 'command terminated with exit code 137']
  - name: exit-139
    meaning: ending
    ending: {of: exit code, scope: command, word: failed}
    says: "exit code 139: crashed with an invalid memory access (SIGSEGV)"
    anchors: ["xit code 139", "xit status 139", "with code 139", "exitCode", "xit Code:", "status=139", "returned 139"]
    pattern: '([Ee]xit (code|status)|with code|returned|status=)[ :=]*.?139\b|exitCode\W{1,3}139\b|Exit Code: +139\b'
    examples: ['exit status 139']
  - name: exit-143
    meaning: ending
    ending: {of: exit code, scope: command, word: failed}
    says: "exit code 143: terminated (SIGTERM), usually by a runner when a job is cancelled or reaches its time limit"
    anchors: ["xit code 143", "xit status 143", "with code 143", "exitCode", "xit Code:", "status=143", "returned 143"]
    pattern: '([Ee]xit (code|status)|with code|returned|status=)[ :=]*.?143\b|exitCode\W{1,3}143\b|Exit Code: +143\b'
    examples: ['exit code 143']
  # A run of the harness
  - name: harness-failed
    meaning: ending
    ending: {of: harness, scope: tool, word: failed}
    says: a harness run failed
    anchors: ["FAIL "]
    pattern: '^FAIL (?P<who>\S+) in [0-9.]+ (s|min|h)\b'
    examples: ['FAIL mine in 2 min 05 s, blame: product', 'FAIL mine in 58.3 s: it passed where the scenario expects a failure']
    not_examples: ['FAIL [   3.201s] lab join::two_servers']
  - name: harness-interrupted
    meaning: ending
    ending: {of: harness, scope: tool, word: failed}
    says: a harness run was interrupted
    anchors: ["INTERRUPTED "]
    pattern: '^INTERRUPTED (?P<who>\S+) after [0-9.]+ (s|min|h)\b'
    examples: ['INTERRUPTED smoke after 5.00 s', 'INTERRUPTED mine after 2 min 05 s; until then: no space left on server-1 (medium confidence)']
  - name: harness-passed
    meaning: ending
    ending: {of: harness, scope: tool, word: passed}
    says: a harness run passed
    anchors: ["PASS "]
    pattern: '^PASS (?P<who>\S+) in [0-9.]+ (s|min|h)\b'
    examples: ['PASS smoke in 58.3 s', 'PASS smoke in 58.3 s; no pod was tested by the cluster check']
    not_examples: ['PASS [   0.011s] lab join::two_servers']
  - name: harness-failed-as-expected
    meaning: ending
    # The classifier knows this reporter by name: that run's logged failure does not count against the job.
    ending: {of: expected failure, scope: tool, word: passed}
    says: the run failed as its scenario expects
    anchors: ["it failed as the scenario expects"]
    pattern: '^PASS (?P<who>\S+) in .+: it failed as the scenario expects'
    examples: ['PASS vlans-broken in 33.1 s: it failed as the scenario expects']
# Advice for failures that no mode explains.
remedy_if:
  - sign: node-not-ready
    pattern: '(?P<node>[a-z0-9][a-z0-9.-]*) +(NotReady|Unknown)\b'
    remedy:
      - "find out why {node} is not Ready: run `kubectl describe node {node}`, and read the journal on that machine; if the machine no longer exists, run `kubectl delete node {node}`"
  - sign: pod-failing
    pattern: 'volume node affinity conflict|match PersistentVolume.s node affinity'
    remedy:
      - "a pod's volume is tied to a node that cannot run it: compare `kubectl get pv -o yaml | grep -A8 nodeAffinity` with `kubectl get nodes`"
  - sign: pod-failing
    pattern: '[0-9] Insufficient (?P<resource>[\w./-]*\w)'
    remedy:
      - "no node has enough {resource} for a pod: compare its requests with `Allocated resources` in `kubectl describe nodes`"
