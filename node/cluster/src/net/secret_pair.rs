//! Lets two members find out whether they have the same two cluster secrets, without sending these.
//!
//! The proofs travel only over an admitted connection. They show a peer no more than the admission does.

use caskade_api::SecretsMatch;
use caskade_base::identity::ClusterSecret;
use hmac::{Hmac, KeyInit as _, Mac as _};
use serde::{Deserialize, Serialize};
use sha2::Sha256;

/// Differs from the label of the admission, so that these proofs admit nobody.
const LABEL: &[u8] = b"caskade pair of secrets 1";

/// A node's proof of its main and its second secret, in this order.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct SecretPairProof {
    nonce: [u8; 32],
    proof: [u8; 32],
}

impl SecretPairProof {
    /// Returns a proof with a new nonce; `None` without a second secret.
    pub fn of(secret: &ClusterSecret) -> Option<Self> {
        let nonce: [u8; 32] = rand::random();
        let proof = mac(&nonce, secret.expose(), secret.expose_second()?)?.finalize().into_bytes().into();
        Some(Self { nonce, proof })
    }

    /// Compares the prover's secrets with this node's.
    pub fn compare(&self, secret: &ClusterSecret) -> SecretsMatch {
        let fits = |main: &[u8], second: &[u8]| {
            mac(&self.nonce, main, second).is_some_and(|mac| mac.verify_slice(&self.proof).is_ok())
        };
        match secret.expose_second() {
            Some(second) if fits(secret.expose(), second) => SecretsMatch::Same,
            Some(second) if fits(second, secret.expose()) => SecretsMatch::Swapped,
            _ => SecretsMatch::Different,
        }
    }
}

/// Covers both secrets at once, so that a peer with a leaked one learns only whether it has the other, too.
fn mac(nonce: &[u8], main: &[u8], second: &[u8]) -> Option<Hmac<Sha256>> {
    let mut mac = Hmac::<Sha256>::new_from_slice(main).ok()?;
    for part in [LABEL, nonce, second] {
        mac.update(part);
    }
    Some(mac)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn secret(letters: &str) -> ClusterSecret {
        let secrets = letters.bytes().map(|letter| ClusterSecret::from_bytes(&[letter; 16]).unwrap());
        secrets.reduce(|main, second| main.with_second(second).unwrap()).unwrap()
    }

    #[test]
    fn only_the_same_two_secrets_match() {
        let proof = SecretPairProof::of(&secret("on")).unwrap();
        assert_eq!(proof.compare(&secret("on")), SecretsMatch::Same);
        assert_eq!(proof.compare(&secret("no")), SecretsMatch::Swapped);
        for other in ["o", "n", "ox", "xn", "nx", "xo"] {
            assert_eq!(proof.compare(&secret(other)), SecretsMatch::Different, "{other}");
        }
        assert!(SecretPairProof::of(&secret("o")).is_none());
    }
}
