//! The settings of a bucket and their validation. Errors do not repeat a value, because a rejected URL may hold a password.

use anyhow::{bail, ensure};

/// The address of a bucket and the source of its credentials.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct BucketSettings {
    /// `s3://bucket/prefix`, `gs://bucket/prefix`, `az://container/prefix` or `file:///directory`. Escapes are not decoded.
    pub url: String,
    /// An HTTP or HTTPS URL that replaces the provider's default endpoint. The bucket's name is appended to its path.
    pub endpoint: Option<String>,
    /// The region of an S3 bucket.
    pub region: Option<String>,
    /// True to get credentials from the machine's metadata server instead of environment variables.
    pub uses_instance: bool,
}

/// A kind of object storage.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Provider {
    /// Amazon S3 or a compatible server.
    S3,
    /// Google Cloud Storage.
    Google,
    /// Azure Blob Storage.
    Azure,
    /// A directory of the file system.
    Directory,
}

/// The parts of a valid URL.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Location {
    /// The provider that the scheme selects.
    pub provider: Provider,
    /// The name of the bucket or container. It is empty for a directory.
    pub bucket: String,
    /// The path without its first `/`. It is empty or ends in `/`.
    pub prefix: String,
}

impl BucketSettings {
    /// Validates the settings and splits the URL. Does no I/O.
    ///
    /// # Errors
    /// Returns a one-line error for an invalid URL, endpoint or region.
    pub fn location(&self) -> anyhow::Result<Location> {
        let (provider, rest) = match self.url.split_once("://") {
            Some(("s3", rest)) => (Provider::S3, rest),
            Some(("gs", rest)) => (Provider::Google, rest),
            Some(("az", rest)) => (Provider::Azure, rest),
            Some(("file", rest)) => (Provider::Directory, rest),
            _ => bail!("the URL must begin with s3://, gs://, az:// or file://"),
        };
        let (bucket, path) = rest.split_once('/').unwrap_or((rest, ""));
        if provider == Provider::Directory {
            ensure!(
                bucket.is_empty() && !path.is_empty(),
                "the URL needs an absolute path, as in file:///srv/bucket"
            );
            ensure!(self.endpoint.is_none(), "a file:// URL cannot have an endpoint");
        } else {
            ensure!(
                is_name(bucket, "-._"),
                "the URL needs a bucket name of letters, digits, '-', '.' and '_'"
            );
        }
        let mut prefix = String::new();
        for segment in path.split_terminator('/') {
            ensure!(
                !matches!(segment, "" | "." | ".."),
                "the path of the URL has an empty, '.' or '..' segment"
            );
            let is_reserved = |letter: char| letter.is_control() || matches!(letter, '?' | '#');
            ensure!(!segment.contains(is_reserved), "the URL contains '?', '#' or a control character");
            prefix.extend([segment, "/"]);
        }
        ensure!(
            self.endpoint.as_deref().is_none_or(is_endpoint),
            "the endpoint must have the form http[s]://host[:port][/path]"
        );
        ensure!(
            self.region.as_deref().is_none_or(|region| is_name(region, "-._")),
            "the region must consist of letters, digits, '-', '.' and '_'"
        );
        Ok(Location { provider, bucket: bucket.to_owned(), prefix })
    }
}

fn is_name(text: &str, symbols: &str) -> bool {
    !text.is_empty() && text.chars().all(|letter| letter.is_ascii_alphanumeric() || symbols.contains(letter))
}

fn is_endpoint(text: &str) -> bool {
    let Some(("http" | "https", rest)) = text.split_once("://") else { return false };
    let (authority, path) = rest.split_once('/').unwrap_or((rest, ""));
    let host = match authority.rsplit_once(':') {
        Some((host, port)) if port.parse::<u16>().is_ok() => host,
        _ => authority,
    };
    let ipv6 = host.strip_prefix('[').and_then(|host| host.strip_suffix(']'));
    let is_host = is_name(host, "-._") || ipv6.is_some_and(|it| it.parse::<std::net::Ipv6Addr>().is_ok());
    is_host && (path.is_empty() || is_name(path, "-._~/"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn locate(url: &str) -> anyhow::Result<Location> {
        BucketSettings { url: url.into(), ..BucketSettings::default() }.location()
    }

    #[test]
    fn valid_urls_are_split() {
        for (url, provider, bucket, prefix) in [
            ("s3://b", Provider::S3, "b", ""),
            ("gs://b/", Provider::Google, "b", ""),
            ("az://b/c/d", Provider::Azure, "b", "c/d/"),
            ("file:///c/d e/", Provider::Directory, "", "c/d e/"),
        ] {
            assert_eq!(
                locate(url).unwrap(),
                Location { provider, bucket: bucket.into(), prefix: prefix.into() }
            );
        }
    }

    #[test]
    fn invalid_urls_are_rejected_and_not_repeated() {
        for url in [
            "/a",
            "s3://",
            "s3://a:secret@b",
            "az://b/c?secret",
            "s3://b//",
            "file://a/b",
            "file:///",
            "file:///..",
        ] {
            assert!(!locate(url).expect_err(url).to_string().contains("secret"));
        }
    }

    #[test]
    fn endpoint_needs_a_scheme_and_a_host() {
        for endpoint in ["http://a:9000/", "https://a.b/c", "http://[::1]", "http://[::1]:1"] {
            assert!(is_endpoint(endpoint), "{endpoint}");
        }
        for endpoint in ["a:9000", "http://", "http://a:x", "http://a:b@c", "http://a/b c"] {
            assert!(!is_endpoint(endpoint), "{endpoint}");
        }
    }
}
