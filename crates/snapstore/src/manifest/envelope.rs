//! Signs and verifies the small objects that describe snapshots and timelines.
//!
//! The format is DSSE (Dead Simple Signing Envelope, v1), <https://github.com/secure-systems-lab/dsse>, with an
//! HMAC-SHA-256 as signature.

use base64::{Engine as _, engine::general_purpose::STANDARD as BASE64};
use serde::{Deserialize, Serialize, de::DeserializeOwned};

use super::keys::Key;

/// The JSON format of DSSE.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Envelope {
    payload_type: String,
    payload: String,
    signatures: Vec<Signature>,
}

#[derive(Debug, Serialize, Deserialize)]
struct Signature {
    keyid: String,
    sig: String,
}

/// Who has signed an envelope. The strings are the names of keys.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Signer {
    Nobody,
    Known,
    Unknown(String),
    /// The key is known, and the signature doesn't match.
    Wrong(String),
}

/// Why an envelope has no usable payload. The text continues a sentence about the object.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Malformed {
    #[error("can't be read")]
    Envelope,
    #[error("has an unexpected type")]
    Type,
    #[error("can't be parsed")]
    Payload,
}

impl Envelope {
    /// Signs if there is a key.
    pub(crate) fn seal(
        payload_type: &str,
        payload: &impl Serialize,
        key: Option<&Key>,
    ) -> serde_json::Result<Vec<u8>> {
        let payload = serde_json::to_vec(payload)?;
        let message = pre_authentication(payload_type, &payload);
        let signature = key.and_then(|key| {
            Some(Signature {
                keyid: key.id.clone(),
                sig: BASE64.encode(key.sign(&message)?),
            })
        });
        serde_json::to_vec(&Self {
            payload_type: payload_type.to_owned(),
            payload: BASE64.encode(&payload),
            signatures: Vec::from_iter(signature),
        })
    }

    pub(crate) fn open<T: DeserializeOwned>(
        bytes: &[u8],
        payload_type: &str,
        keys: &[Key],
    ) -> Result<(T, Signer), Malformed> {
        let envelope: Self = serde_json::from_slice(bytes).map_err(|_| Malformed::Envelope)?;
        let payload = BASE64.decode(&envelope.payload).ok();
        let payload = payload
            .filter(|_| envelope.payload_type == payload_type)
            .ok_or(Malformed::Type)?;
        let content = serde_json::from_slice(&payload).map_err(|_| Malformed::Payload)?;
        Ok((
            content,
            envelope.signer(&pre_authentication(payload_type, &payload), keys),
        ))
    }

    fn signer(self, message: &[u8], keys: &[Key]) -> Signer {
        let (mut wrong, mut unknown) = (None, None);
        for Signature { keyid, sig } in self.signatures {
            match keys.iter().find(|key| key.id == keyid) {
                Some(key) if BASE64.decode(sig).is_ok_and(|sig| key.verifies(message, &sig)) => {
                    return Signer::Known;
                }
                Some(_) => wrong = Some(Signer::Wrong(keyid)),
                None => unknown = unknown.or(Some(Signer::Unknown(keyid))),
            }
        }
        wrong.or(unknown).unwrap_or(Signer::Nobody)
    }
}

/// The signed message: DSSE's pre-authentication encoding, which is unambiguous.
fn pre_authentication(payload_type: &str, payload: &[u8]) -> Vec<u8> {
    let head = format!("DSSEv1 {} {payload_type} {} ", payload_type.len(), payload.len());
    [head.as_bytes(), payload].concat()
}
