//! The client's side of SCRAM (RFC 5802). Like Kafka, it has neither SASLprep nor channel binding.

use std::ops::RangeInclusive;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use openssl::error::ErrorStack;
use openssl::hash::{MessageDigest, hash};
use openssl::pkcs5::pbkdf2_hmac;
use openssl::pkey::PKey;
use openssl::sign::Signer;
use subtle::ConstantTimeEq as _;

/// No channel binding and no authorization identity.
const HEADER: &str = "n,,";

/// Fewer than Kafka's minimum would make the password easier to guess, and more would block the thread.
const ITERATIONS: RangeInclusive<usize> = 4096..=1_000_000;

#[derive(Debug, thiserror::Error)]
pub(super) enum ScramError {
    #[error("the broker's SCRAM challenge is malformed")]
    Malformed,
    #[error("the broker's SCRAM nonce does not extend the client's")]
    Nonce,
    #[error("the broker's SCRAM iteration count of {0} is out of range")]
    Iterations(usize),
    #[error("the broker did not confirm the password with a valid SCRAM signature")]
    Signature,
    #[error("compute the SCRAM proof: {0}")]
    OpenSsl(#[from] ErrorStack),
}

pub(super) struct Scram {
    digest: MessageDigest,
    nonce: String,
    /// The first message without its header.
    greeting: String,
}

/// The client's final message, and what the server must respond.
pub(super) struct Proof {
    pub(super) message: String,
    verifier: String,
}

struct Challenge<'a> {
    text: &'a str,
    nonce: &'a str,
    salt: Vec<u8>,
    iterations: usize,
}

impl<'a> Challenge<'a> {
    fn parse(bytes: &'a [u8]) -> Option<Self> {
        let text = std::str::from_utf8(bytes).ok()?;
        let mut attributes = text.split(',');
        Some(Self {
            text,
            nonce: attributes.next()?.strip_prefix("r=")?,
            salt: BASE64_STANDARD
                .decode(attributes.next()?.strip_prefix("s=")?)
                .ok()?,
            iterations: attributes.next()?.strip_prefix("i=")?.parse().ok()?,
        })
    }
}

impl Scram {
    pub(super) fn new(digest: MessageDigest, user: &str, nonce: String) -> Self {
        let user = user.replace('=', "=3D").replace(',', "=2C");
        let greeting = format!("n={user},r={nonce}");
        Self {
            digest,
            nonce,
            greeting,
        }
    }

    pub(super) fn first_message(&self) -> String {
        format!("{HEADER}{}", self.greeting)
    }

    pub(super) fn prove(&self, password: &str, challenge: &[u8]) -> Result<Proof, ScramError> {
        let Challenge {
            text,
            nonce,
            salt,
            iterations,
        } = Challenge::parse(challenge).ok_or(ScramError::Malformed)?;
        if nonce
            .strip_prefix(self.nonce.as_str())
            .is_none_or(str::is_empty)
        {
            return Err(ScramError::Nonce);
        }
        if !ITERATIONS.contains(&iterations) {
            return Err(ScramError::Iterations(iterations));
        }
        let mut salted = vec![0; self.digest.size()];
        pbkdf2_hmac(
            password.as_bytes(),
            &salt,
            iterations,
            self.digest,
            &mut salted,
        )?;
        let without_proof = format!("c={},r={nonce}", BASE64_STANDARD.encode(HEADER));
        let transcript = format!("{},{text},{without_proof}", self.greeting);

        let client_key = self.hmac(&salted, "Client Key")?;
        let stored_key = hash(self.digest, &client_key)?;
        let mut proof = self.hmac(&stored_key, &transcript)?;
        for (byte, key_byte) in proof.iter_mut().zip(client_key) {
            *byte ^= key_byte;
        }
        let server_key = self.hmac(&salted, "Server Key")?;
        let server_signature = self.hmac(&server_key, &transcript)?;
        Ok(Proof {
            message: format!("{without_proof},p={}", BASE64_STANDARD.encode(proof)),
            verifier: format!("v={}", BASE64_STANDARD.encode(server_signature)),
        })
    }

    fn hmac(&self, key: &[u8], text: &str) -> Result<Vec<u8>, ErrorStack> {
        let key = PKey::hmac(key)?;
        let mut signer = Signer::new(self.digest, &key)?;
        signer.update(text.as_bytes())?;
        signer.sign_to_vec()
    }
}

impl Proof {
    /// Checks that the server knows the credentials too.
    pub(super) fn verify(&self, response: &[u8]) -> Result<(), ScramError> {
        let verifier = response
            .split(|byte| *byte == b',')
            .next()
            .unwrap_or_default();
        if bool::from(verifier.ct_eq(self.verifier.as_bytes())) {
            Ok(())
        } else {
            Err(ScramError::Signature)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NONCE: &str = "rOprNGfwEbeRWgbNEkqO";
    const BOTH_NONCES: &str = "rOprNGfwEbeRWgbNEkqO%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0";

    fn example(digest: MessageDigest) -> Proof {
        let challenge = format!("r={BOTH_NONCES},s=W22ZaJ0SNY7soEsUEjb6gQ==,i=4096");
        let scram = Scram::new(digest, "user", NONCE.to_owned());
        scram.prove("pencil", challenge.as_bytes()).unwrap()
    }

    #[test]
    fn sha_256_matches_rfc_7677() {
        let proof = example(MessageDigest::sha256());
        let expected = "dHzbZapWIk4jUhN+Ute9ytag9zjfMHgsqmmiz7AndVQ=";
        assert_eq!(
            proof.message,
            format!("c=biws,r={BOTH_NONCES},p={expected}")
        );
        let verifier = "v=6rriTRBi23WpRR/wtup+mMhUZUn/dB5nLTJRsjl95G4=";
        proof.verify(verifier.as_bytes()).unwrap();
        proof.verify(format!("{verifier},x=1").as_bytes()).unwrap();
        for wrong in ["", "v=", "e=invalid-proof", &verifier.replace('6', "7")] {
            assert!(proof.verify(wrong.as_bytes()).is_err(), "{wrong}");
        }
    }

    /// No RFC has an example. These values are from Python's `hashlib`, for the input of RFC 7677.
    #[test]
    fn sha_512_matches_another_implementation() {
        let proof = example(MessageDigest::sha512());
        let expected = "gMGXRcevScNtxZ6/8lQYpGtnsNAc3mGcmNomv+xnoOMw+3R2xNJdMNnzMlTN8PPC6wdp6dybEmDYXYTxwnYPJQ==";
        assert_eq!(
            proof.message,
            format!("c=biws,r={BOTH_NONCES},p={expected}")
        );
        let verifier = b"v=ZQnYEgWQMFmmsM8aQMF0nDDCy/AgCzkwk8CmMZYcMg0vSVlKDanekLtifDSeVGT4+5ZxXnJq199RVG2rR7N7Zw==";
        proof.verify(verifier).unwrap();
    }

    #[test]
    fn separators_in_a_user_name_are_escaped() {
        let scram = Scram::new(MessageDigest::sha256(), "a=b,c", "x".to_owned());
        assert_eq!(scram.first_message(), "n,,n=a=3Db=2Cc,r=x");
    }

    #[test]
    fn an_invalid_challenge_gets_no_proof() {
        let scram = Scram::new(MessageDigest::sha256(), "user", "x".to_owned());
        for (challenge, expected) in [
            ("", "malformed"),
            ("m=1,r=xy,s=AA==,i=4096", "malformed"),
            ("r=xy,s=?,i=4096", "malformed"),
            ("r=xy,s=AA==,i=-1", "malformed"),
            ("r=x,s=AA==,i=4096", "nonce"),
            ("r=yx,s=AA==,i=4096", "nonce"),
            ("r=xy,s=AA==,i=4095", "iteration count"),
            ("r=xy,s=AA==,i=1000001", "iteration count"),
        ] {
            let error = scram.prove("pencil", challenge.as_bytes()).err().unwrap();
            assert!(error.to_string().contains(expected), "{challenge}: {error}");
        }
    }
}
