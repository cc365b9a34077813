//! Inspects an unresponsive guest from outside, through QEMU: its number of disk operations, and where its vCPUs are
//! executing.

use std::fmt;

use serde_json::Value;

use crate::error::Error;
use crate::vm::Vm;

/// The address at which a vCPU starts.
const RESET_VECTOR: u64 = 0xfff0;

/// The execution state of a vCPU.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct VcpuState {
    /// The address of its next instruction.
    pub address: u64,
    /// Whether it waits for an interrupt. A vCPU that the guest has not started yet also counts as halted. QEMU does
    /// not tell for arm64.
    pub halted: Option<bool>,
}

impl fmt::Display for VcpuState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let state = self.halted.map_or("", |halted| if halted { "halted " } else { "running " });
        write!(f, "{state}at {:#x}", self.address)
    }
}

impl Vm {
    /// How often the guest has read its disks or written to them.
    pub async fn disk_operations(&self) -> Result<u64, Error> {
        Ok(disk_operations(&self.execute("query-blockstats", Value::Null).await?))
    }

    /// The state of each vCPU, in order.
    pub async fn vcpu_states(&self) -> Result<Vec<VcpuState>, Error> {
        Ok(vcpu_states(&self.monitor("info registers -a").await?))
    }

    /// The version of the QEMU it runs in, such as `10.0.2`.
    pub async fn qemu_version(&self) -> Result<String, Error> {
        let answer = self.execute("query-version", Value::Null).await?;
        let number = |part: &str| answer["qemu"][part].as_u64().unwrap_or_default();
        Ok(format!("{}.{}.{}", number("major"), number("minor"), number("micro")))
    }
}

/// Sums up QAPI's `query-blockstats`.
fn disk_operations(stats: &Value) -> u64 {
    let disks = stats.as_array().into_iter().flatten();
    let done = disks.flat_map(|disk| ["rd_operations", "wr_operations"].map(|kind| disk["stats"][kind].as_u64()));
    done.flatten().sum()
}

/// Reads `info registers -a`: for each vCPU, among others, `RIP=ffffffff81a0b2c3 RFL=… HLT=0`, or `EIP=…` before it is in 64-bit mode. On
/// arm64, that is `PC=…`.
fn vcpu_states(registers: &str) -> Vec<VcpuState> {
    let state = |line: &str| {
        let field = |name: &str| line.split_whitespace().find_map(|word| word.strip_prefix(name));
        let address = u64::from_str_radix(["RIP=", "EIP=", "PC="].into_iter().find_map(field)?, 16).ok()?;
        Some(VcpuState { address, halted: field("HLT=").map(|halted| halted == "1") })
    };
    let mut states: Vec<VcpuState> = registers.lines().filter_map(state).collect();
    // Under KVM, QEMU reports a vCPU that was never started as running.
    for vcpu in states.iter_mut().skip(1).filter(|vcpu| vcpu.address == RESET_VECTOR) {
        vcpu.halted = Some(true);
    }
    states
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn vcpu_states_are_parsed_from_registers() {
        let registers = "\r\nCPU#0\r\nRAX=0000000000000000 RBX=00000000000000ff\r\n\
            RIP=ffffffff81a0b2c3 RFL=00000246 [---Z-P-] CPL=0 II=0 A20=1 SMM=0 HLT=0\r\nES =0000 0\r\n\r\nCPU#1\r\n\
            EIP=0000fff0 EFL=00000002 [-------] CPL=0 II=0 A20=1 SMM=0 HLT=1\r\n";
        let states: Vec<String> = vcpu_states(registers).iter().map(ToString::to_string).collect();
        assert_eq!(states, ["running at 0xffffffff81a0b2c3", "halted at 0xfff0"]);
        let arm64 = vcpu_states("CPU#0\r\n PC=ffff800008b1c2d4 X00=0000000000000028 X01=0000000000000000\r\n");
        assert_eq!(arm64.iter().map(ToString::to_string).collect::<Vec<_>>(), ["at 0xffff800008b1c2d4"]);
        assert_eq!(vcpu_states("no registers"), []);
    }

    #[test]
    fn operations_of_all_disks_are_summed() {
        let stats = json!([
            { "device": "disk-root", "stats": { "rd_operations": 3, "wr_operations": 1, "rd_bytes": 512 } },
            { "device": "disk-seed", "stats": { "rd_operations": 2, "wr_operations": 0 } },
        ]);
        assert_eq!(disk_operations(&stats), 6);
        assert_eq!(disk_operations(&Value::Null), 0);
    }
}
