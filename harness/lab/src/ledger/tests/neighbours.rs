//! Tests of the ledger with labs of other users of this machine, and of the folders that all users share.

use super::*;

#[tokio::test]
async fn labs_of_another_user_count_and_are_waited_for() {
    let fixture = Fixture::new();
    let theirs = fixture.admit("theirs", 4, Duration::ZERO).await.unwrap();
    let mine = elsewhere(&fixture);
    let seen = mine.living().unwrap();
    assert!(folders::places(&mine).unwrap().own.is_none(), "who only looks leaves nothing");
    assert_eq!(seen[0].user, Some(nix::unistd::geteuid().as_raw()));
    assert!(
        seen[0].to_string().starts_with(&format!("lab theirs of user {} (", nix::unistd::geteuid())),
        "{}",
        seen[0]
    );
    let (note, waiting) = first_obstacle();
    let waiter = tokio::spawn({
        let mine = mine.clone();
        async move { mine.admit(claim("mine", 4, 100), AdmissionPolicy::default(), || HOST, note).await }
    });
    assert!(waiting.await.unwrap().contains("in use by lab theirs of user"));
    drop(theirs);
    let ticket = tokio::time::timeout(Duration::from_secs(10), waiter).await.unwrap().unwrap().unwrap();
    assert_eq!(ticket.number(), 2, "numbers count over all users");
}

#[tokio::test]
async fn another_user_makes_a_lab_wait_and_never_fail() {
    let fixture = Fixture::new();
    let _theirs = fixture.admit("theirs", 4, Duration::ZERO).await.unwrap();
    let mine = elsewhere(&fixture);
    let warnings = Mutex::new(Vec::new());
    let note = |progress: ClaimProgress<'_>| {
        if let ClaimProgress::Warning(warning) = progress {
            warnings.lock().unwrap().push(warning.to_owned());
        }
    };
    let policy = AdmissionPolicy { wait_max: Duration::from_millis(200), ..AdmissionPolicy::default() };
    let ticket = mine.admit(claim("mine", 4, 100), policy, || HOST, note).await.unwrap();
    assert!(ticket.is_entered());
    let warnings = warnings.into_inner().unwrap();
    assert!(matches!(&warnings[..], [one] if one.contains("in use by lab theirs of user")), "{warnings:?}");
    // This user's own labs do make the run fail.
    let error = mine.admit(claim("another", 4, 100), policy, || HOST, |_| ()).await.unwrap_err();
    assert!(matches!(error, LedgerError::TimedOut { .. }), "{error}");
}

#[tokio::test]
async fn invalid_claims_of_another_user_are_ignored() {
    use std::os::unix::fs::PermissionsExt as _;
    let fixture = Fixture::new();
    let _honest = fixture.admit("honest", 1, Duration::ZERO).await.unwrap();
    let good = serde_json::to_value(entry("other", 1, 100, true)).unwrap();
    let with = |change: &dyn Fn(&mut serde_json::Value)| {
        let mut value = good.clone();
        value["pid"] = std::process::id().into();
        change(&mut value);
        value.to_string()
    };
    let mut locks = Vec::new();
    let mut claim = |name: &str, text: &str| {
        let path = fixture.own().join(name);
        std::fs::write(&path, text).unwrap();
        let file = std::fs::File::options().write(true).open(&path).unwrap();
        locks.push(lock::LockedClaim::take(file).unwrap());
    };
    claim("0000000002-plain", &with(&|_| ()));
    claim("0000000003-greedy", &with(&|value| value["vcpus"] = 4_000_000.into()));
    claim("0000000004-greedy", &with(&|value| value["memory_mib"] = u64::MAX.into()));
    claim("0000000005-loud", &with(&|value| value["lab"] = "\u{1b}[2J".into()));
    claim("0000000006-broken", "{");
    claim(&format!("{}-last", u64::MAX), &with(&|_| ()));
    // Process 1 belongs to root, so this claim is false for any other user.
    if !nix::unistd::geteuid().is_root() {
        claim("0000000007-false", &with(&|value| value["pid"] = 1.into()));
    }
    std::os::unix::fs::symlink("/etc/passwd", fixture.own().join("0000000008-link")).unwrap();
    nix::unistd::mkfifo(fixture.own().join("0000000009-pipe").as_std_path(), nix::sys::stat::Mode::S_IRWXU).unwrap();
    // The owner of this folder does not match its name.
    let false_name = fixture.ledger.root.join("harness-ledger-4294967294-abcdef");
    std::fs::create_dir(&false_name).unwrap();
    std::fs::write(false_name.join("0000000001-x"), with(&|_| ())).unwrap();

    let mine = elsewhere(&fixture);
    let labs: Vec<String> = mine.living().unwrap().into_iter().map(|entry| entry.claim.lab).collect();
    assert_eq!(labs, ["honest", "other"]);
    let mode = |path: &Utf8Path| std::fs::metadata(path).unwrap().permissions().mode() & 0o7777;
    assert_eq!((mode(&mine.root), mode(&fixture.own())), (0o1777, 0o755));
}

#[tokio::test]
async fn holding_the_common_lock_only_delays_other_claims() {
    let fixture = Fixture::new();
    drop(fixture.admit("a", 1, Duration::ZERO).await.unwrap());
    let lock = std::fs::File::open(&fixture.ledger.root).unwrap();
    lock.lock().unwrap();
    let began = Instant::now();
    fixture.admit("b", 1, Duration::ZERO).await.unwrap();
    assert!(began.elapsed() < Duration::from_secs(10), "{:?}", began.elapsed());
}

#[test]
fn symlinked_ledger_is_an_error_that_names_the_override() {
    let base = tempfile::tempdir().unwrap();
    let base = Utf8Path::from_path(base.path()).unwrap();
    std::os::unix::fs::symlink("/tmp", base.join("ledger")).unwrap();
    let error = claims::LockedLedger::open(&Ledger::at(&base.join("ledger"))).err().unwrap();
    let text = record::error::chain_of(&error).join(": ");
    assert!(text.contains("not a folder") && text.contains(LEDGER_ENV), "{text}");
}

/// A process that is killed between two steps must not leave a folder that locks other users out permanently.
#[test]
fn a_folder_has_its_mode_as_soon_as_it_has_its_name() {
    use std::os::unix::fs::PermissionsExt as _;
    let base = tempfile::tempdir().unwrap();
    let base = Utf8Path::from_path(base.path()).unwrap();
    for _ in 0..50 {
        let ledger = Ledger::at(&base.join("ledger"));
        std::thread::scope(|scope| {
            let watcher = scope.spawn(|| {
                let began = Instant::now();
                while began.elapsed() < Duration::from_secs(10) {
                    if let Ok(meta) = std::fs::metadata(&ledger.root) {
                        return meta.permissions().mode() & 0o7777;
                    }
                }
                panic!("no folder was made")
            });
            let makers = [(); 2].map(|()| scope.spawn(|| claims::LockedLedger::open(&ledger).map(drop).unwrap()));
            makers.into_iter().for_each(|maker| maker.join().unwrap());
            assert_eq!(watcher.join().unwrap(), 0o1777);
        });
        let left: Vec<_> = base.read_dir_utf8().unwrap().map(|entry| entry.unwrap().into_path()).collect();
        assert_eq!(left, std::slice::from_ref(&ledger.root), "staged folders are left");
        std::fs::remove_dir_all(&ledger.root).unwrap();
    }
}
