//! A QEMU that fails as the real one does when KVM refuses a guest.

use std::os::unix::fs::PermissionsExt as _;

/// Answers QMP on the socket that it is handed, and runs no guest. Its forwarded port is one that it listens on itself.
const FAKE: &str = r#"
import json, os, re, resource, socket, sys
fault, arguments = sys.argv[1], " ".join(sys.argv[2:])
qmp = socket.socket(fileno=int(re.search(r"id=qmp,fd=(\d+)", arguments)[1])).accept()[0]
ssh = socket.create_server(("127.0.0.1", 0))
send = lambda message: qmp.sendall(json.dumps(message).encode() + b"\n")
send({"QMP": {"version": {"qemu": {"major": 7, "minor": 2, "micro": 0}}, "capabilities": []}})
state = "internal-error" if fault == "FirstEntry" else "running"
for line in qmp.makefile():
    request = json.loads(line)
    command, answer = request["execute"], {}
    if command == "migrate-incoming":
        print("qemu-system-x86_64: error: failed to set MSR 0x345 to 0x2000", file=sys.stderr, flush=True)
        resource.setrlimit(resource.RLIMIT_CORE, (0, 0))
        os.abort()
    if command == "query-status":
        answer = {"status": state, "running": state == "running"}
    if command == "human-monitor-command":
        answer = f"  TCP[HOST_FORWARD]  13  127.0.0.1 {ssh.getsockname()[1]}  10.0.2.15  22  0  0\r\n"
    send({"return": answer, "id": request.get("id")})
    if command == "quit":
        break
    if command == "query-rx-filter" and state == "running":
        print("KVM internal error. Suberror: 1", file=sys.stderr, flush=True)
        state = "internal-error"
        send({"event": "STOP"})
"#;

#[derive(Debug, Clone, Copy)]
pub(crate) enum Fault {
    /// The guest is stopped before QEMU sends any events, and nothing is printed.
    FirstEntry,
    /// The guest is stopped while the harness waits for its network.
    DuringBoot,
    /// QEMU aborts while it loads a saved state.
    SavedState,
}

/// A folder with a wrapper of this host's QEMU, in which the VM of `node` has this fault.
pub(crate) fn qemu_with(fault: Fault, node: &str) -> tempfile::TempDir {
    // If the harness runs as root, QEMU runs as another user.
    let all = std::fs::Permissions::from_mode(0o755);
    let folder = tempfile::Builder::new().permissions(all.clone()).tempdir().unwrap();
    let (wrapper, qemu) = (folder.path().join("qemu-system-x86_64"), which::which("qemu-system-x86_64").unwrap());
    let loads = if matches!(fault, Fault::SavedState) { "-incoming*" } else { "" };
    let script = format!(
        "#!/bin/sh\ncase $* in *' -name {node} '*{loads}) exec /usr/bin/python3 -I -c '{FAKE}' {fault:?} \"$@\" ;; esac\n\
         exec {} \"$@\"\n",
        qemu.display()
    );
    std::fs::write(&wrapper, script).unwrap();
    std::fs::set_permissions(&wrapper, all).unwrap();
    folder
}
