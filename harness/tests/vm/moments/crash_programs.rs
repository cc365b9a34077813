//! Small programs that a power cut breaks in different ways, each with a twin that survives.

use serde_json::{Value, json};

use super::ONE_MACHINE;
use super::any::{CARELESS, STANDIN, assert_no_state_failed, detect};
use crate::lab::Bench;

/// Replaces a file by its standard input, in a way that no cut can damage.
const PUT: &str = "put() { cat >new; sync new; mv new $1; sync .; }";

/// Waits for a whole commit of the journal, unless the recording has turned commits off. Each begins by touching `/`.
const AWAIT_COMMIT: &str = "grep -q commit=86400 /proc/mounts || \
    for _ in 1 2; do touch /run/now; until [ / -nt /run/now ]; do sleep 0.1; done; done";

/// Searches the states of `save`. All three scripts run in the same folder.
#[track_caller]
fn search(prepare: &str, save: &str, check: &str, options: &[&str], code: i32) -> Value {
    let run = |script: &str| json!({ "name": "script", "run": format!("{PUT}; cd /srv; {script}"), "on": "web" });
    let cut = json!({ "node": "off", "on": "web", "after": "any", "during": [run(save)] });
    let steps = format!("  - {}\n  - {cut}\n  - {}\n", run(&format!("{prepare}; sync")), run(check));
    let machine = ONE_MACHINE.replace("vcpus: 1", "vcpus: 1, extra_disks_mib: [64]");
    detect(&Bench::booted(), &(machine + &steps), &[&STANDIN, options].concat(), code)
}

/// The first recording of a complete search that has a failure.
#[track_caller]
fn failing_recording(prepare: &str, save: &str, check: &str) -> Value {
    let conclusion = search(prepare, save, check, &[], 1);
    let mut recordings = conclusion["recordings"].as_array().unwrap().iter();
    let failing = recordings.find(|recording| recording["failures"] != json!([])).unwrap();
    assert_eq!(failing["failures"].as_array().unwrap().len(), 1, "{conclusion:#}");
    failing.clone()
}

/// Its only failure.
#[track_caller]
fn failure(prepare: &str, save: &str, check: &str) -> Value {
    failing_recording(prepare, save, check)["failures"][0].take()
}

#[track_caller]
fn assert_survives(prepare: &str, save: &str, check: &str) {
    assert_no_state_failed(&search(prepare, save, check, &[], 0));
}

/// Asserts that a failure has one window, and that these changes are at its edges.
#[track_caller]
fn assert_window(failure: &Value, opened_by: &str, closed_by: &str) {
    let [window] = &failure["windows"].as_array().unwrap()[..] else { panic!("{failure:#}") };
    assert!(window["opened_by"].to_string().contains(opened_by), "{failure:#}");
    assert!(window["closed_by"].to_string().contains(closed_by), "{failure:#}");
}

const KEY_PAIR: &str = "echo 1 >key; cp key cert; echo 2 >next-key; cp next-key next-cert";

mod essential {
    use super::*;

    #[test]
    fn two_files_that_are_each_replaced_safely_fail_between_their_renames() {
        let failure = failure(KEY_PAIR, "mv next-key key; sync .; mv next-cert cert; sync .", "cmp -s key cert");
        assert_window(&failure, "/srv/next-key became key", "/srv/next-cert became cert");
        assert_eq!(failure["file"], Value::Null);
    }

    #[test]
    fn two_files_behind_one_link_survive() {
        let prepare = "mkdir 1 2; echo 1 | tee 1/key >1/cert; echo 2 | tee 2/key >2/cert; ln -s 1 current";
        assert_survives(prepare, "ln -s 2 new; mv -T new current; sync .", "cmp current/key current/cert");
    }
}

#[test]
fn a_file_that_is_synced_in_two_parts_fails_between_them() {
    let check = "test ! -s list || grep -q last list";
    let failure = failure("true", "echo first >list; sync list; echo last >>list; sync list", check);
    assert_window(&failure, "/srv/list", "/srv/list went from 6 to 11 bytes");

    assert_survives("true", "{ echo first; echo last; } | put list", check);
}

#[test]
fn a_file_can_be_whole_while_one_that_was_written_seconds_later_is_empty() {
    let check = "test ! -s older || test ! -e newer || test -s newer || { echo failed to read /srv/newer; exit 1; }";
    assert_eq!(failure("true", "echo 1 >older; sleep 3; echo 1 >newer", check)["file"]["path"], "/srv/newer");

    assert_survives("true", "echo 1 | put newer; echo 1 | put older", check);
}

#[test]
fn files_whose_names_differ_in_a_digit_are_each_tried() {
    let save = "for n in 0 1; do echo on >wlan$n.conf; sync .; sync wlan$n.conf; done";
    let check = "test ! -e wlan0.conf || test -s wlan0.conf || { echo invalid wlan0.conf; exit 1; }";
    assert_eq!(failure("true", save, check)["file"]["path"], "/srv/wlan0.conf");

    assert_survives("true", "for n in 0 1; do echo on | put wlan$n.conf; done", check);
}

#[test]
fn a_file_that_no_error_names_is_the_cause_only_if_the_failure_comes_and_goes_with_it() {
    let check = "test ! -e settings || test -s settings";
    let together = failure("true", "echo on >settings; echo : >unused.sh; chmod +x unused.sh", check);
    assert_ne!(together["file"]["path"], "/srv/unused.sh");
    assert!(together["damaged"].to_string().contains("/srv/settings"), "{together:#}");

    let apart = failure("true", "echo on >settings; echo : >unused.sh; sync .; sync settings", check);
    assert_eq!((&apart["file"]["path"], &apart["file_is_inferred"]), (&json!("/srv/settings"), &json!(true)));
}

#[test]
fn a_file_is_not_the_cause_if_something_else_changes_with_it() {
    let save = "mkdir data; echo text >data/README; sync .; chown nobody data; sync -f .";
    let conclusion = search("true", save, "test ! -d data || test $(stat -c %U data) = nobody", &[], 1);
    for recording in conclusion["recordings"].as_array().unwrap() {
        let mut failures = recording["failures"].as_array().unwrap().iter();
        assert!(failures.all(|failure| failure["file"].is_null()), "{conclusion:#}");
    }
}

#[test]
fn two_calls_that_one_commit_usually_holds_fail_in_the_programs_order() {
    let check = "test ! -d data || test $(stat -c %U data) = nobody";
    // The first recording finds this too if one of its commits happens to come between the calls.
    assert_window(
        &failure("true", "mkdir data; chown nobody data; sync .", check),
        "/srv/data was created",
        "attributes",
    );

    assert_survives("true", "mkdir new; chown nobody new; mv new data; sync .", check);
}

#[test]
fn a_flag_whose_folder_is_not_synced_is_lost_if_only_synced_writes_reach_the_disk() {
    let update = "for at in 0 1; do printf B | dd of=db bs=1 seek=$at conv=notrunc,fdatasync; done; rm dirty";
    let check = "test -e dirty || grep -x -e AA -e BB db";
    let recording = failing_recording("printf AA >db", &format!("touch dirty; {AWAIT_COMMIT}; {update}"), check);
    assert_eq!(recording["order"], "synced-only", "{recording:#}");

    assert_survives("printf AA >db", &format!("touch dirty; sync .; {update}"), check);
}

#[test]
fn a_stamp_that_is_touched_too_early_fails() {
    let prepare = "touch -d 2001-01-01 stamp; touch -d 2002-01-01 source";
    let check = "test source -nt stamp || test -s output";
    assert_window(
        &failure(prepare, "touch stamp; sync .; sync stamp; echo 1 | put output", check),
        "/srv/stamp was touched",
        "output",
    );

    assert_survives(prepare, "echo 1 | put output; touch stamp", check);
}

#[test]
fn synced_writes_keep_their_order_only_with_barriers() {
    let prepare = "printf old | tee data >commit";
    let save = "for file in data commit; do printf new | dd of=$file conv=notrunc,fdatasync; done";
    let check = "grep old commit || grep new data";
    let without_barriers = search(&format!("{prepare}; mount -o remount,barrier=0 /"), save, check, &[], 1);
    let sentence = without_barriers["sentence"].as_str().unwrap();
    assert!(sentence.ends_with("from 1 cause, on a disk that loses its cache"), "{without_barriers:#}");
    assert_eq!(without_barriers["recordings"][0]["failures"][0]["lost_write"], "a write to /srv/data");

    assert_survives(prepare, save, check);
}

/// A script that mounts the extra disk on /srv with a new file system, also after a boot.
fn with_file_system(kind: &str, options: &str) -> String {
    format!(
        "disk=$(echo /dev/disk/by-id/virtio-extra*); mkfs.{kind} -q {options} $disk; \
         echo $disk /srv {kind} defaults >>/etc/fstab; mount /srv"
    )
}

#[test]
fn unsynced_settings_are_found_without_a_journal_and_with_fast_commits() {
    let check = "mountpoint /srv || mount /srv; cd /srv; \
        test ! -e settings || grep on settings || { echo failed to parse /srv/settings; exit 1; }";

    let on_ext2 = search(&with_file_system("ext2", ""), CARELESS, check, &["--runs", "1"], 1);
    assert_eq!(on_ext2["recordings"][0]["failures"][0]["file"]["path"], "/srv/settings", "{on_ext2:#}");

    let with_fast_commits = search(&with_file_system("ext4", "-O fast_commit"), CARELESS, check, &[], 1);
    assert!(with_fast_commits["recordings"][0]["not_examined"].to_string().contains("fast_commit"));
}

#[test]
fn etcd_has_no_members_for_ever_after_a_cut_between_its_log_and_its_first_entry() {
    // curl is silent, since its first error depends on timing, and states are grouped by their error.
    let start = "systemd-run -q etcd --data-dir /srv/etcd; \
        while [ $SECONDS -lt 45 ]; do curl -fs -m 1 localhost:2379/health | grep -q true && exit; sleep 0.5; done; \
        echo etcd is not healthy; exit 1";
    // A second lab could use up the runs while the first state that fails still waits for etcd.
    let conclusion = search("true", start, start, &["--runs", "22", "--parallel", "1"], 1);
    assert!(conclusion["sentence"].as_str().unwrap().ends_with("from 1 cause"), "{conclusion:#}");

    // Each recording has the window, and the runs suffice for both edges in the one that is searched first.
    let mut failures = conclusion["recordings"].as_array().unwrap().iter().map(|recording| &recording["failures"][0]);
    let has_edges =
        |failure: &&Value| ["opened_by", "closed_by"].iter().all(|edge| failure["windows"][0][edge].is_array());
    let failure = failures.find(has_edges).unwrap_or_else(|| panic!("{conclusion:#}"));
    assert_window(failure, "/srv/etcd/member/wal.tmp became wal", "/srv/etcd/member/wal/");
}
