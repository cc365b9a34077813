//! The timed guests for a PC. They work in real mode, and then write to QEMU's `isa-debug-exit` port.

use super::work::{Guest, Work};

/// The value that the guest writes to the exit port. QEMU then exits with `2 * value + 1` (QEMU,
/// `hw/misc/debugexit.c`).
const DONE: u8 = 0x2a;

/// The smallest firmware that QEMU's PC machines accept.
const FIRMWARE_BYTES: usize = 64 * 1024;

/// Where the image has a descriptor table with a data segment of 4 GiB, and after it the operand of `lgdt`.
const TABLE_AT: usize = 0x100;
#[rustfmt::skip]
const TABLE: [u8; 22] = [
    0, 0, 0, 0, 0, 0, 0, 0,
    0xff, 0xff, 0, 0, 0, 0x93, 0xcf, 0, // already marked as accessed, since the image is read-only
    15, 0, 0x00, 0x01, 0x0f, 0,         // 16 bytes at 0xf0100
];

/// The code at the image's start, and at the reset vector, 16 bytes before its end, a jump there.
pub(super) fn guest(work: Work) -> Guest {
    #[rustfmt::skip]
    let end = [
        0xb0, DONE, // mov al, DONE
        0xe6, 0xf4, // out 0xf4, al
        0xeb, 0xfe, // jmp $
        0xc3,       // f: ret
    ];
    let code = [&code(work)[..], &end].concat();
    let mut image = vec![0xf4; FIRMWARE_BYTES];
    image[..code.len()].copy_from_slice(&code);
    image[TABLE_AT..TABLE_AT + TABLE.len()].copy_from_slice(&TABLE);
    // jmp far to f000:0000, where the image is, too. After a near jump, the code segment would be one that real mode cannot have, and
    // which a KVM without "unrestricted guest" emulates instruction by instruction.
    image[FIRMWARE_BYTES - 16..FIRMWARE_BYTES - 11].copy_from_slice(&[0xea, 0x00, 0x00, 0x00, 0xf0]);
    let machine = &["-machine", "pc", "-device", "isa-debug-exit,iobase=0xf4,iosize=0x04"];
    Guest { firmware: image, machine, done_status: 2 * i32::from(DONE) + 1 }
}

#[rustfmt::skip]
fn code(work: Work) -> Vec<u8> {
    let [a, b, c, d] = work.count().to_le_bytes();
    match work {
        Work::Loop(_) => vec![
            0x31, 0xc0,                               //    xor ax, ax
            0x8e, 0xd8,                               //    mov ds, ax
            0x8e, 0xd0,                               //    mov ss, ax
            0xbc, 0x00, 0x70,                         //    mov sp, 0x7000
            0xbf, 0x00, 0x05,                         //    mov di, 0x500
            0x66, 0xb9, a, b, c, d,                   //    mov ecx, count
            0xff, 0x05,                               // l: inc word [di]
            0xe8, 0x0a, 0x00,                         //    call f
            0x66, 0x49,                               //    dec ecx
            0x75, 0xf7,                               //    jnz l
        ],
        Work::Exits(_) => vec![
            0x66, 0xb9, a, b, c, d,                   //    mov ecx, count
            0xe6, 0x80,                               // l: out 0x80, al
            0x66, 0x49,                               //    dec ecx
            0x75, 0xfa,                               //    jnz l
        ],
        Work::FirstTouches(_) => vec![
            0x2e, 0x0f, 0x01, 0x16, 0x10, 0x01,       //    lgdt cs:[0x110]
            0x0f, 0x20, 0xc0,                         //    mov eax, cr0
            0x0c, 0x01,                               //    or al, 1
            0x0f, 0x22, 0xc0,                         //    mov cr0, eax
            0xb8, 0x08, 0x00,                         //    mov ax, 8
            0x8e, 0xd8,                               //    mov ds, ax
            0x66, 0xbf, 0x00, 0x00, 0x20, 0x00,       //    mov edi, 0x200000
            0x66, 0xb9, a, b, c, d,                   //    mov ecx, count
            0x67, 0x88, 0x07,                         // l: mov [edi], al
            0x66, 0x81, 0xc7, 0x00, 0x10, 0x00, 0x00, //    add edi, 4096
            0x66, 0x49,                               //    dec ecx
            0x75, 0xf2,                               //    jnz l
        ],
    }
}
