//! Acceleration and calibration on this host.
use std::time::{Duration, Instant};

use kvm::{Accel, AccelChoice, AccelReport, Arch, Error, Supervisor, calibrate, measure, resolve};

#[tokio::test]
async fn auto_always_settles_and_says_why() {
    let begin = Instant::now();
    let report = resolve(AccelChoice::Auto, Arch::HOST).await.unwrap();
    assert!(begin.elapsed() < Duration::from_secs(40));
    assert_eq!(report.accel == Accel::Kvm, report.kvm.usable);
    assert!(report.reason.contains(&report.kvm.reason), "{report:?}");
    println!("{report:#?} in {:?}", begin.elapsed());
    // Asking for KVM succeeds exactly where `auto` has chosen it.
    match (report.accel, resolve(AccelChoice::Kvm, Arch::HOST).await) {
        (Accel::Kvm, Ok(forced)) => assert_eq!(forced.accel, Accel::Kvm),
        (Accel::Tcg, Err(Error::KvmUnusable { probe })) => assert!(!probe.usable && !probe.reason.is_empty()),
        (chosen, forced) => panic!("auto chose {chosen:?}, and asking for KVM gave {forced:?}"),
    }
}

#[tokio::test]
async fn calibration_runs_a_real_guest() {
    let supervisor = Supervisor::new().unwrap();
    let accel = resolve(AccelChoice::Auto, Arch::HOST).await.unwrap().accel;
    let begin = Instant::now();
    let measured = calibrate(Arch::HOST, accel, &supervisor).await.unwrap();
    println!("{measured:?} in {:?}", begin.elapsed());
    assert!(measured.measured && measured.slowdown >= 1.0);
    assert!((1e5..1e11).contains(&measured.iterations_per_s), "{measured:?}");
    assert!(begin.elapsed() < Duration::from_secs(40), "{:?}", begin.elapsed());
    assert!(supervisor.running().is_empty());
}

/// Whether or not QEMU can use KVM here, `auto` yields a measured speed.
#[tokio::test]
async fn auto_falls_back_if_qemu_cannot_use_kvm() {
    let supervisor = Supervisor::new().unwrap();
    let found = resolve(AccelChoice::Auto, Arch::HOST).await.unwrap();
    if !std::path::Path::new("/dev/kvm").exists() {
        // The probe cannot pass here, so the fallback comes before QEMU is started.
        let (report, measured) = measure(found, Arch::HOST, &supervisor).await;
        assert_eq!((report.accel, measured.unwrap().accel), (Accel::Tcg, Accel::Tcg));
        assert!(report.reason.contains("/dev/kvm"), "{}", report.reason);
        return;
    }
    let hopeful = AccelReport { accel: Accel::Kvm, ..found.clone() };
    let (report, measured) = measure(hopeful.clone(), Arch::HOST, &supervisor).await;
    assert_eq!(measured.expect("this test needs a /dev/kvm that QEMU may open").accel, report.accel);
    // QEMU may be able to use a KVM that the probe found too slow.
    if report.accel == Accel::Tcg {
        assert!(report.reason.starts_with("KVM is not usable: QEMU cannot use it: "), "{}", report.reason);
        let (_, asked_for) =
            measure(AccelReport { choice: AccelChoice::Kvm, ..hopeful }, Arch::HOST, &supervisor).await;
        assert!(matches!(asked_for, Err(Error::Calibration { accel: Accel::Kvm, .. })));
    }
}
