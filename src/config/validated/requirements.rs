//! What a Postgres server must satisfy besides `sslmode`.

/// The values of libpq's `require_auth`.
const METHODS: [&str; 7] = [
    "password",
    "md5",
    "gss",
    "sspi",
    "scram-sha-256",
    "oauth",
    "none",
];

/// The default requires nothing.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Requirements {
    pub(crate) channel_binding: bool,
    /// Authentication methods that `require_auth` excludes.
    forbidden: Vec<&'static str>,
    /// The only TLS version allowed, if the bounds exclude the other.
    pub(crate) tls_version: Option<TlsVersion>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum TlsVersion {
    V1_2,
    V1_3,
}

impl Requirements {
    pub(crate) fn allows(&self, method: &str) -> bool {
        !self.forbidden.contains(&method)
    }

    /// Adds a value of `require_auth`: the allowed methods, or the forbidden ones, each after `!`.
    pub(crate) fn require_auth(&mut self, list: &str) -> Result<(), String> {
        let is_negated = list.starts_with('!');
        let listed = list.split(',').map(|item| {
            if is_negated {
                item.trim().strip_prefix('!')
            } else {
                Some(item.trim())
            }
        });
        let listed: Option<Vec<&str>> = listed
            .map(|method| method.filter(|method| METHODS.contains(method)))
            .collect();
        let listed = listed.ok_or_else(|| {
            let methods = METHODS.join(", ");
            format!("must list some of {methods}, either all or none of them after !")
        })?;
        self.forbidden = METHODS
            .into_iter()
            .filter(|method| !self.allows(method) || listed.contains(method) == is_negated)
            .collect();
        Ok(())
    }

    /// The settings that express the requirements, by their names in a URL.
    pub(crate) fn settings(&self) -> Vec<(&'static str, String)> {
        let mut settings = Vec::new();
        if self.channel_binding {
            settings.push(("channel_binding", "require".to_owned()));
        }
        if !self.forbidden.is_empty() {
            settings.push(("require_auth", format!("!{}", self.forbidden.join(",!"))));
        }
        settings.extend(self.tls_version.map(|version| match version {
            TlsVersion::V1_2 => ("ssl_max_protocol_version", "TLSv1.2".to_owned()),
            TlsVersion::V1_3 => ("ssl_min_protocol_version", "TLSv1.3".to_owned()),
        }));
        settings
    }
}
