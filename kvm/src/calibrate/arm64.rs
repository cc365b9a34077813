//! The timed guests for QEMU's machine `virt`. They power it off when they are done.

use super::work::{Guest, Work};

/// Enables the MMU: without it, hardware caches no data. The table is in RAM, after the device tree. It maps the first two GiB
/// to themselves, and the third to the devices in the first. x2 then points to free RAM, and x3 to the serial port.
#[rustfmt::skip]
const START: [u32; 22] = [
    0xd2a8_0200, // mov x0, #0x40100000
    0xd280_e021, // mov x1, #0x701
    0xf900_0001, // str x1, [x0]
    0xb262_0021, // orr x1, x1, #0x40000000
    0xf900_0401, // str x1, [x0, #8]
    0xd280_80a1, // mov x1, #0x405
    0xf900_0801, // str x1, [x0, #16]
    0xd518_2000, // msr ttbr0_el1, x0
    0xd280_1fe1, // mov x1, #0xff
    0xd518_a201, // msr mair_el1, x1
    0xd286_a401, // mov x1, #0x3520
    0xf2a0_1001, // movk x1, #0x80, lsl #16
    0xd518_2041, // msr tcr_el1, x1
    0xd503_3f9f, // dsb sy
    0xd503_3fdf, // isb
    0xd538_1001, // mrs x1, sctlr_el1
    0xd282_00a2, // mov x2, #0x1005
    0xaa02_0021, // orr x1, x1, x2
    0xd518_1001, // msr sctlr_el1, x1
    0xd503_3fdf, // isb
    0xd2a8_0402, // mov x2, #0x40200000
    0xd2b1_2003, // mov x3, #0x89000000
];

/// Calls PSCI's `SYSTEM_OFF`.
#[rustfmt::skip]
const END: [u32; 5] = [
    0xd2b0_8000, //    mov x0, #0x84000000
    0x9100_2000, //    add x0, x0, #8
    0xd400_0002, //    hvc #0
    0x1400_0000, //    b .
    0xd65f_03c0, // f: ret
];

pub(super) fn guest(work: Work) -> Guest {
    // mov w4, #LOW; movk w4, #HIGH, lsl #16
    let count = [0x5280_0004 | (work.count() & 0xffff) << 5, 0x72a0_0004 | (work.count() >> 16) << 5];
    let firmware = [&START[..], &count, code(work), &END].concat().into_iter().flat_map(u32::to_le_bytes).collect();
    Guest { firmware, machine: &["-machine", "virt,gic-version=max"], done_status: 0 }
}

#[rustfmt::skip]
fn code(work: Work) -> &'static [u32] {
    match work {
        Work::Loop(_) => &[
            0xb940_0041, // l: ldr w1, [x2]
            0x1100_0421, //    add w1, w1, #1
            0xb900_0041, //    str w1, [x2]
            0x9400_0007, //    bl f
            0x7100_0484, //    subs w4, w4, #1
            0x54ff_ff61, //    b.ne l
        ],
        Work::Exits(_) => &[
            0xb940_1861, // l: ldr w1, [x3, #0x18]
            0x7100_0484, //    subs w4, w4, #1
            0x54ff_ffc1, //    b.ne l
        ],
        Work::FirstTouches(_) => &[
            0x3900_0044, // l: strb w4, [x2]
            0x9140_0442, //    add x2, x2, #4096
            0x7100_0484, //    subs w4, w4, #1
            0x54ff_ffa1, //    b.ne l
        ],
    }
}
