//! Java's rules for whether a certificate is for a host name. Postgres has libpq's rules instead.

use openssl::nid::Nid;
use openssl::x509::X509Ref;

use super::distribution_roots;
use crate::common::foreign::has_dns_name;

/// Whether a verified certificate, whose chain ends in `anchor`, is for `host`.
pub(crate) fn is_for_host(certificate: &X509Ref, anchor: &X509Ref, host: &str) -> bool {
    names(certificate).iter().any(|name| {
        // Only a private CA may issue one certificate for a whole top-level domain, such as `*.internal`.
        let spans_top_level = name.contains('*') && name.matches('.').count() == 1;
        matches(name, host) && !(spans_top_level && is_public(anchor))
    })
}

/// The alternative DNS names, or without any the most specific common name, which is the last.
fn names(certificate: &X509Ref) -> Vec<String> {
    if has_dns_name(certificate) {
        return certificate
            .subject_alt_names()
            .iter()
            .flatten()
            .filter_map(|name| name.dnsname().map(str::to_owned))
            .collect();
    }
    certificate
        .subject_name()
        .entries_by_nid(Nid::COMMONNAME)
        .last()
        .and_then(|entry| entry.data().to_string().ok())
        .into_iter()
        .collect()
}

fn is_public(anchor: &X509Ref) -> bool {
    let Ok(der) = anchor.to_der() else {
        return true;
    };
    distribution_roots().iter().any(|root| **root == *der)
}

/// A `*` stands for any text within the first label, if other labels follow.
fn matches(pattern: &str, host: &str) -> bool {
    let (pattern, host) = (pattern.to_ascii_lowercase(), host.to_ascii_lowercase());
    // The resolver also takes `127.1` for an address.
    let is_address = host.chars().all(|c| c.is_ascii_digit() || c == '.');
    if is_address || host.split('.').any(str::is_empty) {
        return false;
    }
    if !pattern.contains('*') {
        return pattern == host;
    }
    let (Some((wildcard, pattern_domain)), Some((label, domain))) =
        (pattern.split_once('.'), host.split_once('.'))
    else {
        return false;
    };
    let is_valid = host
        .chars()
        .all(|c| c.is_ascii_alphanumeric() || c == '-' || c == '.');
    // The letters of an encoded international label are not those of the name.
    let splits_encoding = label.starts_with("xn--") && wildcard != "*";
    is_valid && !splits_encoding && pattern_domain == domain && matches_label(wildcard, label)
}

fn matches_label(pattern: &str, label: &str) -> bool {
    let mut parts = pattern.split('*');
    let (Some(prefix), Some(suffix)) = (parts.next(), parts.next_back()) else {
        return false;
    };
    label
        .strip_prefix(prefix)
        .and_then(|rest| parts.try_fold(rest, |rest, part| Some(rest.split_once(part)?.1)))
        .is_some_and(|rest| rest.ends_with(suffix))
}

#[cfg(test)]
mod tests {
    use openssl::asn1::{Asn1Object, Asn1OctetString};
    use openssl::x509::extension::SubjectAlternativeName;
    use openssl::x509::{X509, X509Extension, X509Name};

    use super::*;

    fn certificate(common_names: &[&str], alternative: Option<X509Extension>) -> X509 {
        let mut subject = X509Name::builder().unwrap();
        for name in common_names {
            subject.append_entry_by_text("CN", name).unwrap();
        }
        let mut builder = X509::builder().unwrap();
        builder.set_subject_name(&subject.build()).unwrap();
        if let Some(extension) = alternative {
            builder.append_extension(extension).unwrap();
        }
        builder.build()
    }

    fn alternative(names: &mut SubjectAlternativeName) -> Option<X509Extension> {
        let builder = X509::builder().unwrap();
        Some(names.build(&builder.x509v3_context(None, None)).unwrap())
    }

    #[test]
    fn only_the_last_common_name_counts_and_only_without_a_dns_name() {
        let new = SubjectAlternativeName::new;
        // One DNS name, which is the byte 0xff.
        let not_text = X509Extension::new_from_der(
            &Asn1Object::from_str("subjectAltName").unwrap(),
            false,
            &Asn1OctetString::new_from_bytes(&[0x30, 3, 0x82, 1, 0xff]).unwrap(),
        );
        for (common_names, extension, expected) in [
            (&["a"][..], None, &["a"][..]),
            (&["a", "b"], None, &["b"]),
            (&[], None, &[]),
            (&["a\0b"], None, &["a\0b"]),
            (&["a"], alternative(new().ip("10.0.0.1")), &["a"]),
            (&["a"], alternative(new().uri("spiffe://b")), &["a"]),
            (&["a"], alternative(new().dns("b").dns("c")), &["b", "c"]),
            (&["a"], Some(not_text.unwrap()), &[]),
        ] {
            assert_eq!(names(&certificate(common_names, extension)), expected);
        }
    }

    #[test]
    fn a_wildcard_stays_within_the_first_label() {
        for (pattern, host, expected) in [
            ("Kafka", "kafKA", true),
            ("kafka_1", "kafka_1", true),
            ("kafka", "kafka.example.com", false),
            ("kafka\0.example.com", "kafka", false),
            ("kafka.", "kafka", false),
            ("", "", false),
            ("127.0.0.1", "127.0.0.1", false),
            ("127.1", "127.1", false),
            ("*.example.com", "a.example.com", true),
            ("*.example.com", "xn--mnchen-3ya.example.com", true),
            ("*.example.com", "example.com", false),
            ("*.example.com", ".example.com", false),
            ("*.example.com", "a.b.example.com", false),
            ("*.example.com", "a_b.example.com", false),
            ("*.kafka", "a.kafka", true),
            ("b-*.example.com", "b-1.example.com", true),
            ("b-*.example.com", "ab-1.example.com", false),
            ("a*b*c.example.com", "a1b2c.example.com", true),
            ("ab*bc.example.com", "abc.example.com", false),
            ("x*.example.com", "xn--mnchen-3ya.example.com", false),
            ("*", "kafka", false),
            ("k*", "kafka", false),
            ("a.*.com", "a.example.com", false),
            ("*.*.com", "a.example.com", false),
        ] {
            assert_eq!(matches(pattern, host), expected, "{pattern} {host}");
        }
    }

    #[test]
    fn a_public_ca_cannot_vouch_for_a_top_level_domain() {
        let public = X509::from_der(&distribution_roots()[0]).unwrap();
        let (wide, narrow) = (
            certificate(&["*.com"], None),
            certificate(&["*.example.com"], None),
        );
        assert!(!is_for_host(&wide, &public, "example.com"));
        assert!(is_for_host(&narrow, &public, "a.example.com"));
    }
}
