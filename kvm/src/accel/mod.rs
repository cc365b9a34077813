//! Decides whether guests run under KVM or under TCG, QEMU's translator, by running a small guest.
//!
//! Checking `/dev/kvm` is not enough: on some hosts it opens and VMs and vCPUs can be created, yet no guest makes
//! progress.

mod guest;
mod probe;

use machine::{Accel, AccelChoice, Arch};
use serde::{Deserialize, Serialize};

use crate::error::Error;

/// The result of trying KVM.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct KvmProbe {
    /// Whether guests can run under it at speed.
    pub usable: bool,
    /// Why it is usable or not, with figures.
    pub reason: String,
    /// `KVM_GET_API_VERSION`, if `/dev/kvm` could be opened.
    pub api_version: Option<i32>,
    /// Loop iterations of the last measured run; 0 if none finished.
    pub loop_iterations: u64,
    /// How long that run took.
    pub loop_elapsed_us: Option<u64>,
}

/// The acceleration that was settled on, and why.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AccelReport {
    pub accel: Accel,
    pub choice: AccelChoice,
    /// Why this acceleration was chosen, in one line.
    pub reason: String,
    pub kvm: KvmProbe,
}

/// Chooses the acceleration for guests of an architecture. Returns within about 3 s, even if KVM hangs.
///
/// # Errors
/// [`Error::KvmUnusable`], with the measurements, if KVM was requested and is not usable.
pub async fn resolve(choice: AccelChoice, arch: Arch) -> Result<AccelReport, Error> {
    let kvm = match choice {
        AccelChoice::Tcg => KvmProbe::failed("not tested because tcg was requested".to_owned(), None),
        _ if arch.is_foreign() => {
            KvmProbe::failed(format!("the guests are {arch}, and this host is {}", Arch::HOST), None)
        }
        AccelChoice::Auto | AccelChoice::Kvm => probe::probe().await,
    };
    settle(choice, kvm).map(|report| report.unless_denied(crate::process::kvm_denied_to_qemu))
}

fn settle(choice: AccelChoice, kvm: KvmProbe) -> Result<AccelReport, Error> {
    let (accel, reason) = match (choice, kvm.usable) {
        (AccelChoice::Tcg, _) => (Accel::Tcg, "tcg was requested".to_owned()),
        (_, true) => (Accel::Kvm, format!("KVM is usable: {}", kvm.reason)),
        (AccelChoice::Auto, false) => (Accel::Tcg, format!("KVM is not usable: {}", kvm.reason)),
        (AccelChoice::Kvm, false) => return Err(Error::KvmUnusable { probe: Box::new(kvm) }),
    };
    Ok(AccelReport { accel, choice, reason, kvm })
}

impl AccelReport {
    /// With `auto`, falls back to emulation if this process may open `/dev/kvm`, but QEMU may not. `denied` returns why
    /// not. If KVM was requested, the start of QEMU fails instead, with a remedy.
    fn unless_denied(self, denied: impl FnOnce() -> Option<String>) -> Self {
        let may_fall_back = self.choice == AccelChoice::Auto && self.accel == Accel::Kvm;
        match may_fall_back.then(denied).flatten() {
            Some(why) => self.without_kvm(&why),
            None => self,
        }
    }

    /// Falls back to emulation, for a QEMU that cannot use KVM.
    pub(crate) fn without_kvm(self, why: &str) -> Self {
        let kvm = KvmProbe { usable: false, reason: format!("QEMU cannot use it: {why}"), ..self.kvm };
        Self { accel: Accel::Tcg, reason: format!("KVM is not usable: {}", kvm.reason), kvm, ..self }
    }
}

impl KvmProbe {
    fn failed(reason: String, api_version: Option<i32>) -> Self {
        Self { usable: false, reason, api_version, loop_iterations: 0, loop_elapsed_us: None }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn acceleration_follows_from_choice_and_probe() {
        let slow = || KvmProbe::failed("too slow".into(), Some(12));
        let fast = || KvmProbe { usable: true, ..slow() };
        assert_eq!(settle(AccelChoice::Auto, slow()).unwrap().accel, Accel::Tcg);
        assert_eq!(settle(AccelChoice::Auto, slow()).unwrap().reason, "KVM is not usable: too slow");
        assert_eq!(settle(AccelChoice::Auto, fast()).unwrap().accel, Accel::Kvm);
        assert_eq!(settle(AccelChoice::Kvm, fast()).unwrap().accel, Accel::Kvm);
        assert_eq!(settle(AccelChoice::Tcg, fast()).unwrap().accel, Accel::Tcg);
        let emulated = settle(AccelChoice::Auto, fast()).unwrap().without_kvm("it aborts");
        assert_eq!((emulated.accel, emulated.kvm.usable), (Accel::Tcg, false));
        assert_eq!(emulated.reason, "KVM is not usable: QEMU cannot use it: it aborts");
        let error = settle(AccelChoice::Kvm, slow()).unwrap_err();
        assert_eq!(error.to_string(), "KVM is not usable on this host: too slow");
    }

    #[test]
    fn names_round_trip() {
        for choice in [AccelChoice::Auto, AccelChoice::Kvm, AccelChoice::Tcg] {
            assert_eq!(choice.to_string().parse(), Ok(choice));
            assert_eq!(serde_json::to_value(choice).unwrap(), choice.to_string());
        }
        assert!("KVM".parse::<AccelChoice>().is_err());
    }

    #[test]
    fn auto_falls_back_if_only_root_may_open_the_device() {
        let report = |choice, denied: Option<&str>| {
            let fast = KvmProbe { usable: true, ..KvmProbe::failed("fast".into(), Some(12)) };
            settle(choice, fast).unwrap().unless_denied(|| denied.map(str::to_owned))
        };
        let emulated = report(AccelChoice::Auto, Some("only root may"));
        assert_eq!((emulated.accel, emulated.kvm.usable), (Accel::Tcg, false));
        assert_eq!(emulated.reason, "KVM is not usable: QEMU cannot use it: only root may");
        assert_eq!(report(AccelChoice::Auto, None).accel, Accel::Kvm);
        assert_eq!(report(AccelChoice::Kvm, Some("only root may")).accel, Accel::Kvm);
    }
}
