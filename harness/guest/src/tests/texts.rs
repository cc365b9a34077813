//! Small text files of a guest, through a real sshd on loopback.

use std::time::Duration;

use crate::error::GuestError;
use crate::testing::Sshd;

const LONG: Duration = Duration::from_secs(20);

#[tokio::test]
async fn a_few_small_files_are_read_in_one_go() {
    let sshd = Sshd::start();
    let guest = sshd.guest().await;
    let file = |name: &str| (format!("{}/{name}", sshd.dir.path().display()), 40_000);
    let path = |name: &str| file(name).0;
    let long = "x".repeat(40_000);
    std::fs::write(path("a b"), "one\n  two \\n%s\n").unwrap();
    std::fs::write(path("empty"), "").unwrap();
    std::fs::write(path("cut"), &long).unwrap();
    let texts = guest.read_texts(&["a b", "empty", "cut"].map(file), LONG).await.unwrap();
    assert_eq!(texts, ["one\n  two \\n%s\n".to_owned(), String::new(), format!("{long}\n")]);
    let error = guest.read_texts(&["a b", "missing"].map(file), LONG).await.unwrap_err();
    assert!(error.to_string().contains("missing"), "{error}");
    std::fs::write(path("long"), long.repeat(30)).unwrap();
    for files in [["long", "empty"], ["cut", "long"]] {
        let error = guest.read_texts(&files.map(file), LONG).await.unwrap_err();
        assert!(matches!(&error, GuestError::TooLong { what, .. } if what.ends_with("/long")), "{error}");
    }
}

#[tokio::test]
async fn a_text_is_written_as_it_is_whatever_its_length() {
    let sshd = Sshd::start();
    let guest = sshd.guest().await;
    let path = sshd.dir.path().join("a text");
    let odd = "  one \\n %s\t\n\n-n\n$(reboot) `id` 'it's' \"\n \n";
    for text in [odd.to_owned(), "\n".to_owned(), odd.repeat(1000), format!("{odd}no end"), format!("{odd}ü\n")] {
        for mode in [0o600, 0o755] {
            let written = guest.write_file_then(path.to_str().unwrap(), mode, text.as_bytes(), "echo then", LONG).await;
            assert_eq!(written.unwrap().text(), "then\n");
            assert_eq!(std::fs::read_to_string(&path).unwrap(), text);
        }
    }
    let missing = guest.write_file("/does/not/exist", 0o600, odd.as_bytes(), LONG).await;
    assert!(matches!(missing, Err(GuestError::Failed { status: Some(1), .. })), "{missing:?}");
}
