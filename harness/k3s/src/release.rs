//! Where the files of k3s releases are published.

use url::Url;

/// Environment variable that overrides [`RELEASE_BASE_URL`].
pub const BASE_URL_ENV: &str = "HARNESS_K3S_BASE_URL";

/// Where k3s publishes its releases. A release's files are in a folder named after its version.
pub const RELEASE_BASE_URL: &str = "https://github.com/k3s-io/k3s/releases/download";

/// Size limit of a k3s binary. In 2025, they are about 75 MB.
pub const MAX_BINARY_BYTES: u64 = 512 * 1024 * 1024;

#[derive(Debug, thiserror::Error)]
#[error("invalid URL {text:?}: {reason}; expected an http or https URL, such as https://mirror.example/k3s")]
pub struct UrlError {
    text: String,
    reason: String,
}

/// Checks that `base_url` is an http or https URL.
pub fn check_base_url(base_url: &str) -> Result<(), UrlError> {
    file_url(base_url, "v0.0.0", "").map(drop)
}

/// The URL of a release's file. The `+` of a version is escaped, since servers read a bare one as a space.
pub fn file_url(base_url: &str, version: &str, name: &str) -> Result<Url, UrlError> {
    // What comes before an @ may hold a password.
    let bare = base_url.rsplit('@').next().unwrap_or_default();
    let fail = |reason: String| UrlError { text: bare.to_owned(), reason };
    let text = format!("{}/{}/{name}", base_url.trim_end_matches('/'), version.replace('+', "%2B"));
    let url = Url::parse(&text).map_err(|error| fail(error.to_string()))?;
    match url.scheme() {
        "http" | "https" => Ok(url),
        scheme => Err(fail(format!("unsupported scheme {scheme}"))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn versions_are_escaped_and_other_schemes_refused() {
        let url =
            |base| file_url(base, "v1.35.0+k3s1", "k3s-arm64").map(String::from).map_err(|error| error.to_string());
        let expected = "https://github.com/k3s-io/k3s/releases/download/v1.35.0%2Bk3s1/k3s-arm64";
        assert_eq!(url(RELEASE_BASE_URL).unwrap(), expected);
        assert_eq!(url("http://mirror/k3s/").unwrap(), "http://mirror/k3s/v1.35.0%2Bk3s1/k3s-arm64");
        assert!(url("ftp://mirror").unwrap_err().contains("unsupported scheme ftp"));
        assert!(url("mirror").unwrap_err().contains("invalid URL \"mirror\""));
    }
}
