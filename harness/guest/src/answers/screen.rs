//! The recent output of a guest's console: its lines, and the prompt that it shows.

use verdict::boot_console;
use verdict::boot_stall::{Stall, stall_in};
use verdict::dialect::ansi;

use super::output::quoted;

/// How much of the output is kept.
pub const SCREEN_BYTES: usize = 16 * 1024;
/// How systemd's status lines begin. Like kernel messages, they are printed into the middle of other lines.
const STATUS_MARKS: [&str; 4] = ["[  OK  ] ", "[FAILED] ", "[DEPEND] ", "         Starting "];

/// What a console waits for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Prompt {
    Login,
    Password,
    /// The password has expired.
    NewPassword,
    Shell,
}

/// The last [`SCREEN_BYTES`] bytes of a console's output.
#[derive(Clone, Default)]
pub struct Screen(Vec<u8>);

impl Screen {
    pub fn add(&mut self, bytes: &[u8]) {
        self.0.extend_from_slice(bytes);
        self.0.drain(..self.0.len().saturating_sub(SCREEN_BYTES));
    }

    pub fn clear(&mut self) {
        self.0.clear();
    }

    /// The last lines, or those up to a kernel panic, quoted for a message.
    pub fn last_lines(&self, count: usize) -> Vec<String> {
        let lines = boot_console::up_to_panic(lines_of(&self.text()));
        lines[lines.len().saturating_sub(count)..].iter().map(|line| quoted(line)).collect()
    }

    /// The message of a kernel panic, once its line is complete, quoted for a message.
    pub fn panic_message(&self) -> Option<String> {
        let text = self.text();
        let (line, _) = text.split_once(boot_console::PANIC)?.1.split_once(['\n', '\r'])?;
        Some(quoted(line.trim_start_matches([':', ' '])))
    }

    /// What to change if the boot has failed with this output.
    pub fn hint(&self) -> Option<&'static str> {
        boot_console::hint(&lines_of(&self.text()))
    }

    /// The kernel's command line, if the kernel has printed it. Its words are quoted for a message.
    pub fn kernel_command_line(&self) -> Option<String> {
        let text = self.text();
        let words = text.lines().find_map(|line| line.split_once("ommand line: "))?.1.split_whitespace();
        Some(words.map(quoted).collect::<Vec<_>>().join(" "))
    }

    /// The stall that the output ends in, if any.
    pub fn stall(&self) -> Option<Stall> {
        stall_in(&lines_of(&self.text()))
    }

    /// The prompt that the console has shown last.
    pub fn prompt(&self) -> Option<Prompt> {
        let lines = self.dialogue();
        let last = lines.last()?;
        // The shell that NixOS's tests start on the virtio console has no prompt, only a banner.
        if (last.ends_with(['#', '$']) && !last.ends_with("##")) || last.ends_with("root shell...") {
            return Some(Prompt::Shell);
        }
        match last.to_ascii_lowercase().as_str() {
            "password:" => Some(Prompt::Password),
            "current password:" | "new password:" | "(current) unix password:" => Some(Prompt::NewPassword),
            _ => lines.iter().any(|line| is_login_prompt(line)).then_some(Prompt::Login),
        }
    }

    /// The lines without the messages of the kernel and of systemd.
    pub(crate) fn dialogue(&self) -> Vec<String> {
        let text = self.text();
        let mut rest = String::with_capacity(text.len());
        for line in text.split_inclusive('\n') {
            rest.push_str(&line[..message_start(line).unwrap_or(line.len())]);
        }
        lines_of(&rest)
    }

    /// The output without escape sequences. Firmware and boot loaders begin a line by moving the cursor to it.
    pub(super) fn text(&self) -> String {
        let mut bytes = Vec::with_capacity(self.0.len());
        let mut row = None;
        for (at, piece) in self.0.split(|&byte| byte == 0x1b).enumerate() {
            if let Some(to) = row_moved_to(piece).filter(|_| at > 0)
                && row.replace(to) != Some(to)
            {
                bytes.push(b'\n');
            }
            match piece {
                _ if at == 0 => bytes.extend_from_slice(piece),
                // Selects a character set.
                [b'(' | b')', _, rest @ ..] => bytes.extend_from_slice(rest),
                _ => bytes.extend([0x1b].iter().chain(piece)),
            }
        }
        let mut text = String::from_utf8_lossy(&ansi::strip(&bytes)).into_owned();
        text.retain(|c| !c.is_control() || matches!(c, '\n' | '\r' | '\t'));
        text
    }
}

/// The row of `[ROW;COLUMNH`, the rest of a sequence that moves the cursor.
fn row_moved_to(sequence: &[u8]) -> Option<u32> {
    let parameters = sequence.strip_prefix(b"[")?;
    let end = parameters.iter().position(|byte| !byte.is_ascii_digit() && *byte != b';')?;
    let row = std::str::from_utf8(&parameters[..end]).ok()?.split(';').next()?;
    matches!(parameters[end], b'H' | b'f').then(|| row.parse().unwrap_or(1))
}

fn lines_of(text: &str) -> Vec<String> {
    text.split(['\n', '\r']).map(str::trim).filter(|line| !line.is_empty()).map(str::to_owned).collect()
}

/// Where a kernel message (`[   12.345678] …`) or a status line begins.
fn message_start(line: &str) -> Option<usize> {
    let is_timestamp = |rest: &str| {
        let Some(rest) = rest[1..].trim_start().strip_prefix(|c: char| c.is_ascii_digit()) else { return false };
        let number = |text: &'_ str| text.trim_start_matches(|c: char| c.is_ascii_digit()).len();
        let fraction = rest[rest.len() - number(rest)..].strip_prefix('.');
        fraction.is_some_and(|fraction| fraction[fraction.len() - number(fraction)..].starts_with(']'))
    };
    let kernel = line.match_indices('[').map(|(at, _)| at).find(|&at| is_timestamp(&line[at..]));
    STATUS_MARKS.iter().filter_map(|mark| line.find(mark)).chain(kernel).min()
}

/// Whether a line begins with `login:` or `HOST login:`. Other programs may have printed more after it.
fn is_login_prompt(line: &str) -> bool {
    let mut words = line.split_whitespace();
    let is_prompt = match (words.next(), words.next()) {
        (Some("login:"), _) => true,
        (Some(host), Some("login:")) => host != "Last",
        _ => false,
    };
    is_prompt && !line.contains("(automatic login)")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn screen(output: &str) -> Screen {
        let mut screen = Screen::default();
        screen.add(output.as_bytes());
        screen
    }

    #[test]
    fn prompts_are_found_among_messages_and_escape_sequences() {
        for (output, prompt) in [
            ("Debian GNU/Linux 12 node ttyS0\r\n\r\nnode login: ", Some(Prompt::Login)),
            ("node log[   12.345678] eth1: link up\r\nin: [   13.0] more", Some(Prompt::Login)),
            ("node login: k3s says hello\r\n", Some(Prompt::Login)),
            ("root\r\nPass[  3.1] x\r\nword: ", Some(Prompt::Password)),
            ("You are required to change your password\r\nCurrent password: ", Some(Prompt::NewPassword)),
            ("\x1b[?2004h\x1b]0;root@node\x07root@node:~# \x1b(B\x1b[m\x1b[6n", Some(Prompt::Shell)),
            ("[root@node ~]# [\x1b[0;32m  OK  \x1b[0m] Started k3s.\r\n", Some(Prompt::Shell)),
            ("Spawning backdoor root shell...\n", Some(Prompt::Shell)),
            ("node login: root (automatic login)\r\n\r\nLast login: Mon Jan 5\r\n", None),
            ("Loading: ##########", None),
            ("grub> ", None),
            ("", None),
        ] {
            assert_eq!(screen(output).prompt(), prompt, "{output:?}");
        }
    }

    #[test]
    fn moving_the_cursor_to_another_row_begins_a_line() {
        let shown = screen("\x1b[2J\x1b[01;01HUEFI Shell\x1b[08;01HPress ESC\x1b[09;01HShe\x1b[09;04Hll> ");
        assert_eq!(shown.last_lines(9), ["UEFI Shell", "Press ESC", "Shell>"]);
        assert!(shown.stall().is_some());
    }

    #[test]
    fn output_is_bounded_and_safe_to_print() {
        let mut shown = screen(&"[ä[1.".repeat(100_000));
        shown.add(b"\n\xff\0\x1b\x1b[\n\xc2\x9b2Jx K3S_TOKEN=secret");
        assert_eq!((shown.0.len(), shown.prompt()), (SCREEN_BYTES, None));
        let lines = shown.last_lines(3).join("\n");
        assert!(
            lines.len() < 1_000 && !lines.contains(['\x1b', '\u{9b}', '\0']) && !lines.contains("secret"),
            "{lines}"
        );
    }
}
