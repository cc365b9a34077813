//! The guests that are timed: firmware images (`-bios`) that repeat one kind of work in real mode, and then write to
//! QEMU's `isa-debug-exit` port.

/// The value that the guest writes to the exit port. QEMU then exits with `2 * value + 1` (QEMU,
/// `hw/misc/debugexit.c`).
const DONE: u8 = 0x2a;
pub(super) const DONE_STATUS: i32 = 2 * DONE as i32 + 1;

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

/// What a guest does, and how often.
#[derive(Debug, Clone, Copy)]
pub(super) enum Work {
    /// A read-modify-write of memory, a call, a return and a conditional jump. Unlike a plain counter, this mix exercises
    /// what makes translated code slow: address lookups and indirect jumps.
    Loop(u32),
    /// A write to an unused I/O port, which leaves the guest for QEMU, as most accesses to devices do.
    Exits(u32),
    /// A write to a page of RAM that the host has not mapped yet.
    FirstTouches(u32),
}

impl Work {
    /// The RAM that the guest needs.
    pub(super) fn memory_mib(self) -> u32 {
        match self {
            Self::Loop(_) | Self::Exits(_) => 16,
            Self::FirstTouches(pages) => 16 + pages.div_ceil(256),
        }
    }

    /// The code at the image's start, and at the reset vector, 16 bytes before its end, a jump there.
    pub(super) fn firmware(self) -> Vec<u8> {
        #[rustfmt::skip]
        let end = [
            0xb0, DONE, // mov al, DONE
            0xe6, 0xf4, // out 0xf4, al
            0xeb, 0xfe, // jmp $
            0xc3,       // f: ret
        ];
        let code = [&self.code()[..], &end].concat();
        let mut image = vec![0xf4; FIRMWARE_BYTES];
        image[..code.len()].copy_from_slice(&code);
        image[TABLE_AT..TABLE_AT + TABLE.len()].copy_from_slice(&TABLE);
        // jmp far to f000:0000, where the image is, too. After a near jump, the code segment would be one that real mode cannot have, and
        // which a KVM without "unrestricted guest" emulates instruction by instruction.
        image[FIRMWARE_BYTES - 16..FIRMWARE_BYTES - 11].copy_from_slice(&[0xea, 0x00, 0x00, 0x00, 0xf0]);
        image
    }

    #[rustfmt::skip]
    fn code(self) -> Vec<u8> {
        let (Self::Loop(count) | Self::Exits(count) | Self::FirstTouches(count)) = self;
        let [a, b, c, d] = count.to_le_bytes();
        match self {
            Self::Loop(_) => vec![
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
            Self::Exits(_) => vec![
                0x66, 0xb9, a, b, c, d,                   //    mov ecx, count
                0xe6, 0x80,                               // l: out 0x80, al
                0x66, 0x49,                               //    dec ecx
                0x75, 0xfa,                               //    jnz l
            ],
            Self::FirstTouches(_) => vec![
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
}
