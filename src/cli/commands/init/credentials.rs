//! Whether a column's name suggests a credential. A published credential cannot be taken back, so a doubt counts as yes.

use crate::common::table::Oid;
use crate::source::catalog::Column;

/// These count anywhere in a word, because a name in upper or lower case may have no separators.
const STEMS: &str = "password passwd passphrase passcode passkey pwd secret token credential jwt";
/// Words with a stem that have another meaning.
const HARMLESS: &str = "secretar tokeniz tokenis";
/// These count only as whole words.
const WORDS: &str =
    "pass pw pin salt otp totp hotp cvv cvc psk dsn creds cookie bearer authorization";
/// Each first part counts if one of its second parts follows, with or without a separator.
const PAIRS: [(&str, &str); 6] = [
    (
        "api access private priv auth session sessions signing encryption encrypted crypto master license ssh app client \
         consumer shared hmac webhook activation reset recovery hashed account stream confirmation verification",
        "key",
    ),
    (
        "recovery backup reset verification confirmation activation auth access security login invite invitation mfa 2fa",
        "code answer stamp digest hash seed",
    ),
    ("key remember session", "digest hash"),
    ("connection conn database db webhook", "string url uri"),
    ("seed recovery", "phrase"),
    ("pass", "word phrase"),
];
/// A name that ends in one of these words is about a credential, and does not hold one.
const METADATA: &str = "count at on date time id type kind length limit usage used rate enabled required expires expiry \
    expiration ttl attempts version";
/// Such a column gets its meaning from the name of its table, as in `api_keys.value`.
const GENERIC: &str = "key value code hash digest";

/// `boolean`, `date`, `timestamp`, `timestamptz` and `interval`.
const HARMLESS_TYPES: [Oid; 5] = [Oid(16), Oid(1082), Oid(1114), Oid(1184), Oid(1186)];
/// `bigint`, `smallint` and `integer`.
const INTEGER_TYPES: [Oid; 3] = [Oid(20), Oid(21), Oid(23)];

pub(super) fn suggests_credential(table: &str, column: &Column) -> bool {
    let mut parts = words(&column.name);
    let Some(last) = parts.last() else {
        return false;
    };
    // Whoever has a session's id has the session, unless that is only a surrogate number.
    let is_session = parts.concat().ends_with("sessionid")
        || (is_listed("id sid", &parts.concat())
            && is_listed("session sessions", &table.to_lowercase()));
    if is_session {
        return !INTEGER_TYPES.contains(&column.type_oid);
    }
    // A count of tokens, or a surrogate key.
    let is_number = INTEGER_TYPES.contains(&column.type_oid)
        && (last == "key" || parts.iter().any(|word| word == "tokens"));
    if HARMLESS_TYPES.contains(&column.type_oid) || is_number || is_listed(METADATA, last) {
        return false;
    }
    if parts.len() == 1 && is_listed(GENERIC, last) {
        parts.splice(..0, words(table));
    }
    let joined = parts.concat();
    let has_pair = PAIRS.iter().any(|(firsts, seconds)| {
        firsts.split_whitespace().any(|first| {
            seconds
                .split_whitespace()
                .any(|second| joined.contains(&format!("{first}{second}")))
        })
    });
    has_pair
        || parts.iter().any(|word| {
            is_listed(WORDS, word) || (contains_any(STEMS, word) && !contains_any(HARMLESS, word))
        })
}

fn is_listed(list: &str, word: &str) -> bool {
    list.split_whitespace().any(|entry| entry == word)
}

fn contains_any(list: &str, word: &str) -> bool {
    list.split_whitespace().any(|entry| word.contains(entry))
}

/// The words of a name in snake, camel or upper case, in lower case and without trailing digits.
fn words(name: &str) -> Vec<String> {
    let letters: Vec<char> = name.chars().collect();
    let mut spaced = String::new();
    for (index, letter) in letters.iter().enumerate() {
        let follows_capital = index > 0 && letters[index - 1].is_uppercase();
        let precedes_small = letters
            .get(index + 1)
            .is_some_and(|next| next.is_lowercase());
        if letter.is_uppercase() && (!follows_capital || precedes_small) {
            spaced.push(' ');
        }
        spaced.extend(letter.to_lowercase());
    }
    spaced
        .split(|letter: char| !letter.is_alphanumeric())
        .map(|word| word.trim_end_matches(char::is_numeric).to_owned())
        .filter(|word| !word.is_empty())
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const TEXT: Oid = Oid(25);

    fn suggests(table: &str, name: &str, type_oid: Oid) -> bool {
        let column = Column {
            name: name.to_owned(),
            type_oid,
            ..Column::default()
        };
        suggests_credential(table, &column)
    }

    #[test]
    fn credentials_are_recognized_in_every_case() {
        let names = "password_digest encrypted_password reset_password_token passwordHash PasswordHash PASSWORD_HASH \
            PASSWORDHASH PassWord apiKey APIKey API_KEY apikey x-api-key refreshToken RESETTOKEN tokens client_secret \
            otp_backup_codes userPIN pin2 pwd salt private_key_pem remember_digest SecurityStamp session_key";
        for name in names.split_whitespace() {
            assert!(suggests("users", name, TEXT), "{name}");
        }
        assert!(suggests("users", "pin", Oid(23)));
        for name in ["session_id", "sessionId", "id", "sid", "key"] {
            assert!(
                suggests("sessions", name, TEXT) && !suggests("sessions", name, Oid(20)),
                "{name}"
            );
        }
        assert!(suggests("account_emailconfirmation", "key", TEXT));
        assert!(suggests("api_keys", "value", TEXT) && suggests("authtoken_token", "key", TEXT));
    }

    #[test]
    fn ordinary_columns_are_not() {
        let names = "id email token_count tokenCount TOKEN_COUNT token_type api_key_id reset_password_sent_at secretary \
            tokenizer passenger compass shipping author key value sort_key public_key idempotency_key zip_code hash _";
        for name in names.split_whitespace() {
            assert!(!suggests("users", name, TEXT), "{name}");
        }
        assert!(
            !suggests("calls", "input_tokens", Oid(23))
                && !suggests("users", "has_password", Oid(16))
        );
    }
}
