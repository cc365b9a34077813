//! The QEMU of other Debian releases, which `unpack-qemu` fetches without installing it.

use std::process::Command;

use crate::lab::{Bench, output_of};

/// Unpacks the QEMU of this release. Its programs are in `bin`.
pub(crate) fn qemu_of(release: &str) -> tempfile::TempDir {
    let folder = tempfile::tempdir().unwrap();
    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/vm/hosts/unpack-qemu");
    output_of(Command::new(script).arg(release).arg(folder.path()));
    folder
}

fn assert_pass(release: &str, guests: &str, scenarios: &[&str]) {
    let qemu = qemu_of(release);
    let bench = Bench::with_programs(&qemu.path().join("bin"));
    println!("{}", output_of(Command::new(qemu.path().join("bin/qemu-system-x86_64")).arg("--version")));
    bench.write("images/recipes/guests.yaml", &format!("name: guests\nextends: debian-k3s\nsuite: {guests}\n"));
    for scenario in scenarios {
        bench.run(scenario, &["--image", "guests"]).assert_exit(0);
    }
}

macro_rules! releases {
    ($($name:ident)*) => {$(
        #[test]
        fn $name() {
            assert_pass(&stringify!($name).replace('_', "-"), "bookworm", &["smoke", "bonding-vlans"]);
        }
    )*};
}

releases!(debian_12 debian_12_backports debian_13 debian_13_backports debian_sid);

#[test]
fn debian_sid_with_guests_of_debian_13() {
    assert_pass("debian-sid", "trixie", &["smoke"]);
}
