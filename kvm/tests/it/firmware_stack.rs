//! Tests that the areas which a reset clears are where Debian's OVMF has its stack, and where it unpacks itself.

use std::time::Duration;

use camino::Utf8Path;
use kvm::{PlatformSpec, Supervisor, UefiSpec, Vm, VmEvent, VmSpec};
use serde_json::Value;
use tokio::time::{sleep, timeout};

use crate::vm::{GRACE, spec, temp, until};

/// How long the firmware may take to start, emulated on a busy host.
const IDLE_TIMEOUT: Duration = Duration::from_secs(120);

/// The address of the firmware volume with OVMF's drivers, in hexadecimal.
const DRIVERS: &str = "900000";

fn uefi_spec(dir: &Utf8Path, memory_mib: u32, secure_boot: bool) -> VmSpec {
    let code = format!("/usr/share/OVMF/OVMF_CODE_4M{}.fd", if secure_boot { ".secboot" } else { "" });
    std::fs::copy("/usr/share/OVMF/OVMF_VARS_4M.fd", dir.join("vars")).unwrap();
    std::fs::write(dir.join("smbios"), kvm::oem_strings(&["a=b"]).unwrap()).unwrap();
    let platform = PlatformSpec {
        uefi: Some(UefiSpec { code: code.into(), vars: dir.join("vars"), secure_boot }),
        smbios: dir.join("smbios"),
        serial_socket: dir.join("tty"),
        virtio_console_socket: dir.join("hvc"),
        agent_socket: None,
    };
    VmSpec { memory_mib, kernel: None, initrd: None, platform: Some(platform), ..spec(dir, &[]) }
}

/// Waits until the firmware is idle, stops it there, and returns its stack pointer in hexadecimal.
async fn stop_when_idle(vm: &Vm) -> String {
    loop {
        vm.stop_vcpus().await.unwrap();
        let registers = vm.monitor("info registers").await.unwrap();
        if let Some((_, rest)) = registers.split_once("RSP=").filter(|_| registers.contains("HLT=1")) {
            return rest[..16].to_owned();
        }
        vm.resume().await.unwrap();
        sleep(Duration::from_millis(100)).await;
    }
}

async fn is_zero(vm: &Vm, address: &str) -> bool {
    vm.monitor(&format!("xp /64gx 0x{address}")).await.unwrap().matches("0x0000000000000000").count() == 64
}

#[tokio::test]
async fn is_cleared_by_a_reset_and_not_by_loading_a_saved_memory() {
    for (memory_mib, secure_boot) in [(2815, false), (2816, true)] {
        let ((_dir, dir), supervisor) = (temp(), Supervisor::new().unwrap());
        let (spec, memory) = (uefi_spec(&dir, memory_mib, secure_boot), dir.join("memory"));
        let vm = Vm::start(spec.clone(), &supervisor).await.unwrap();
        let stack = timeout(IDLE_TIMEOUT, stop_when_idle(&vm)).await.expect("the firmware did not become idle");
        vm.save_memory(&memory).await.unwrap();
        vm.stop(GRACE).await.unwrap();

        let vm = Vm::start_with_memory(spec, &memory, &supervisor).await.unwrap();
        assert!(!is_zero(&vm, &stack).await, "{memory_mib} MiB: the stack at {stack} was lost");
        assert!(!is_zero(&vm, DRIVERS).await, "{memory_mib} MiB: the drivers were lost");
        let mut events = vm.events();
        vm.execute("system_reset", Value::Null).await.unwrap();
        until(&mut events, |event| matches!(event, VmEvent::Reset { .. })).await;
        assert!(is_zero(&vm, &stack).await, "{memory_mib} MiB: the stack at {stack} was not cleared");
        assert!(is_zero(&vm, DRIVERS).await, "{memory_mib} MiB: the drivers were not cleared");
        vm.stop(GRACE).await.unwrap();
    }
}
