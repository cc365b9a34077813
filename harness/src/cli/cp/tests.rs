//! Tests parsing the sides of a copy, and round trips of files and folders over a real sshd on loopback.

use super::*;
use guest::testing::Sshd;

#[test]
fn a_guests_side_has_a_node_before_the_colon() {
    let guest = |node: &str, path: &str| Side::Guest { node: node.to_owned(), path: path.to_owned() };
    assert_eq!(Side::parse("server-1:/etc/hosts"), guest("server-1", "/etc/hosts"));
    assert_eq!(Side::parse("server-1:"), guest("server-1", "."));
    assert_eq!(Side::parse("server-1:a:b"), guest("server-1", "a:b"));
    for local in ["./a:b", "/a:b", ":x", "plain"] {
        assert_eq!(Side::parse(local), Side::Local(local.into()));
    }
}

#[tokio::test]
async fn files_and_folders_survive_a_round_trip() {
    let sshd = Sshd::start();
    let guest = Guest::connect_once(sshd.target(), Duration::from_secs(20)).await.unwrap();
    let base = tempfile::tempdir().unwrap();
    let (here, there) = (base.path().join("here"), base.path().join("there"));
    std::fs::create_dir_all(here.join("tree/deep")).unwrap();
    std::fs::create_dir(&there).unwrap();
    let bytes: Vec<u8> = (0..300_000_u32).flat_map(u32::to_le_bytes).collect();
    let file = here.join("it's a file");
    std::fs::write(&file, &bytes).unwrap();
    std::fs::set_permissions(&file, std::fs::Permissions::from_mode(0o640)).unwrap();
    std::fs::write(here.join("tree/deep/x"), "x").unwrap();
    std::os::unix::fs::symlink("deep/x", here.join("tree/link")).unwrap();

    let remote = |name: &str| there.join(name).to_str().unwrap().to_owned();
    // Into a folder that exists, under its own name.
    Copy::In { local: file.clone(), path: there.to_str().unwrap().to_owned() }.execute(&guest).await.unwrap();
    assert_eq!(std::fs::read(there.join("it's a file")).unwrap(), bytes);
    let back = here.join("back");
    Copy::Out { path: remote("it's a file"), local: back.clone() }.execute(&guest).await.unwrap();
    assert_eq!(std::fs::read(&back).unwrap(), bytes);
    assert_eq!(std::fs::metadata(&back).unwrap().permissions().mode() & 0o777, 0o640);

    Copy::In { local: here.join("tree"), path: remote("new") }.execute(&guest).await.unwrap();
    Copy::Out { path: remote("new"), local: here.join("again") }.execute(&guest).await.unwrap();
    assert_eq!(std::fs::read_to_string(here.join("again/deep/x")).unwrap(), "x");
    assert_eq!(std::fs::read_link(here.join("again/link")).unwrap(), Path::new("deep/x"));

    let pipe = here.join("pipe");
    nix::unistd::mkfifo(&pipe, nix::sys::stat::Mode::S_IRWXU).unwrap();
    let from = pipe.clone();
    let reader = std::thread::spawn(move || std::fs::read(from).unwrap());
    Copy::Out { path: remote("it's a file"), local: pipe.clone() }.execute(&guest).await.unwrap();
    assert!(!pipe.is_file(), "the pipe was replaced");
    assert!(reader.join().unwrap() == bytes);

    // A failed copy reports why, and leaves no partial file.
    let error = Copy::Out { path: remote("none"), local: here.join("n") }.execute(&guest).await.unwrap_err();
    assert!(error.render().contains("No such file"), "{}", error.render());
    let missing = remote("no/such/folder");
    let error = Copy::In { local: file, path: missing }.execute(&guest).await.unwrap_err();
    assert!(error.render().contains("no/such/folder"), "{}", error.render());
    let error = Copy::In { local: here.join("tree"), path: "/proc/x".to_owned() }.execute(&guest).await.unwrap_err();
    assert!(error.render().contains("/proc/x"), "{}", error.render());
    assert!(!here.join("n").exists());
}
