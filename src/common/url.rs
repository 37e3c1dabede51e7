//! Splits a URL as it was written. A parser would reject a password that is not percent-encoded, or
//! take a part of it for the host or the path, which messages show.

/// Splits `scheme://rest`. A `://` within credentials ends no scheme.
pub(crate) fn split_scheme(url: &str) -> (Option<&str>, &str) {
    match url.split_once("://") {
        Some((scheme, rest)) if !scheme.contains([':', '@']) => (Some(scheme), rest),
        _ => (None, url),
    }
}

/// Splits `user:password@address`. The credentials end at the last `@`, so the password may contain
/// any character. If a path may contain an `@`, pass only the URL's authority.
pub(crate) fn split_credentials(text: &str) -> (Option<&str>, &str) {
    match text.rsplit_once('@') {
        Some((credentials, address)) => (Some(credentials), address),
        None => (None, text),
    }
}

/// The credentials in what follows a URL's scheme, if they have a password. An `@` in the path cannot be
/// told from the end of a password with a `/` or `?`, so this may include the address.
pub(crate) fn credentials_with_password(rest: &str) -> Option<&str> {
    let (credentials, _) = split_credentials(rest);
    credentials.filter(|credentials| credentials.contains(':'))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_part_of_a_password_is_taken_for_the_scheme_or_the_address() {
        for password in [
            "", "p", "a@b", "a/b", "a:b", "a?b", "a#b", "a://b", "@/:?#@", "1/a@b:2",
        ] {
            let credentials = format!("user:{password}");
            for (prefix, expected) in [("https://", Some("https")), ("", None)] {
                let url = format!("{prefix}{credentials}@host:1/path");
                let (scheme, rest) = split_scheme(&url);
                assert_eq!(scheme, expected, "{url}");
                assert_eq!(
                    split_credentials(rest),
                    (Some(&*credentials), "host:1/path"),
                    "{url}"
                );
            }
        }
    }

    #[test]
    fn an_address_without_credentials_stays_whole() {
        assert_eq!(split_credentials("[::1]:1/a?b"), (None, "[::1]:1/a?b"));
    }
}
