id: HUNG-IO
kind: look-alike
name: tasks are hung on I/O
summary: The kernel reports tasks that have been waiting for I/O for minutes. There is no sign that a 9p or drvfs mount is involved.
class: resource
attribution: environment
worst_effect: machine-fails
rules:
  - name: hung
    shows: symptom
    possibilities: [HUNG-IO, DISK-FAILING, FM-6]
    all: [[hung-task]]
    unless_recovered_by: [k3s-says-up, node-ready, node-registered, vm-test-passed]
    last_resort: true
    confidence: low
    because: a task hung, and neither its stack nor the mounts point to 9p
looks_like: [FM-6]
check: "`/proc/pressure/io` is high; the stack of a hung task in `dmesg` names the file system"
remedy:
  - read the stack trace after the line to identify the file system, then check the host's disk
