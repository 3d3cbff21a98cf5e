//! The values that the benchmark writes.

use std::{fmt::Write as _, str::FromStr, sync::LazyLock};

use anyhow::{Error, bail};
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};

#[derive(Debug, Clone, Copy)]
pub(crate) enum Values {
    /// Objects of 0.4 to 5 KiB, which mostly repeat the same fields. Few of them change after the full snapshot.
    Kubernetes,
    /// Values of one size that are more than half random. All of them change several times.
    Random,
}

/// How many puts there are with size 1, and the bytes of a random value.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Load {
    pub(crate) puts: f64,
    pub(crate) len: usize,
}

impl Values {
    /// The load before the full snapshot, and that in its deltas.
    pub(crate) fn loads(self) -> [Load; 2] {
        let puts = match self {
            Self::Kubernetes => [105_000.0, 10_000.0],
            Self::Random => [200_000.0, 300_000.0],
        };
        [
            Load {
                puts: puts[0],
                len: 2048,
            },
            Load {
                puts: puts[1],
                len: 1024,
            },
        ]
    }

    pub(crate) fn value(self, number: u64, load: Load) -> Vec<u8> {
        match self {
            Self::Kubernetes => object(number),
            Self::Random => random_text(number, load.len),
        }
    }
}

impl FromStr for Values {
    type Err = Error;

    fn from_str(name: &str) -> Result<Self, Error> {
        match name {
            "kubernetes" => Ok(Self::Kubernetes),
            "random" => Ok(Self::Random),
            _ => bail!("the values are kubernetes or random"),
        }
    }
}

/// A value that compresses to a little more than half. Values repeat only beyond the reach of a frame.
pub(crate) fn random_text(number: u64, len: usize) -> Vec<u8> {
    static TEXT: LazyLock<String> = LazyLock::new(|| {
        let (mut random, mut text) = (StdRng::seed_from_u64(0), String::new());
        while text.len() < 8 << 20 {
            let word: [u8; 24] = random.random();
            text.extend([r#"{"name":""#, &hex::encode(word), r#"","ready":true},"#]);
        }
        text
    });
    let start = usize::try_from(number).unwrap() * len % (TEXT.len() - len);
    TEXT.as_bytes()[start..start + len].to_vec()
}

/// An object of one of 200 applications. Those of one application differ in their IDs and times, and every tenth is a Secret.
pub(crate) fn object(number: u64) -> Vec<u8> {
    let mut random = StdRng::seed_from_u64(number);
    let app = random.random_range(0..200_u64);
    let (mut shared, uid) = (
        StdRng::seed_from_u64(app),
        hex::encode(random.random::<[u8; 16]>()),
    );
    let created = 1_700_000_000 + random.random_range(0..10_000_000);
    let mut text = format!(
        r#"{{"metadata":{{"name":"app-{app}-{}","namespace":"team-{}","uid":"{uid}","creationTimestamp":{created},"labels":{{"app.kubernetes.io/name":"app-{app}","pod-template-hash":"{:x}"}},"managedFields":[{{"manager":"kube-controller-manager","operation":"Update","fieldsV1":{{"f:metadata":{{"f:labels":{{".":{{}},"f:app.kubernetes.io/name":{{}}}}}}}}}}]}}"#,
        &uid[..5],
        app / 4,
        shared.random::<u32>(),
    );
    if number.is_multiple_of(10) {
        write!(
            text,
            r#","data":{{"token":"{}"}}"#,
            hex::encode(random.random::<[u8; 256]>())
        )
        .unwrap();
        return text.into_bytes();
    }
    for container in 0..shared.random_range(0..5) {
        let (digest, id) = (shared.random::<[u8; 32]>(), random.random::<[u8; 32]>());
        write!(
            text,
            r#",{{"name":"container-{container}","image":"app-{app}@sha256:{}","env":["#,
            hex::encode(digest)
        )
        .unwrap();
        for _ in 0..shared.random_range(2..10) {
            let (name, value): (u8, u32) = shared.random();
            write!(text, r#"{{"name":"SETTING_{name}","value":"{value}"}},"#).unwrap();
        }
        write!(
            text,
            r#"],"resources":{{"requests":{{"cpu":"{}m","memory":"{}Mi"}}}},"volumeMounts":[{{"name":"kube-api-access-{}","readOnly":true,"mountPath":"/var/run/secrets/kubernetes.io/serviceaccount"}}],"terminationMessagePath":"/dev/termination-log","terminationMessagePolicy":"File","imagePullPolicy":"IfNotPresent","status":{{"state":{{"running":{{"startedAt":{}}}}},"ready":true,"restartCount":0,"containerID":"containerd://{}"}}}}"#,
            shared.random_range(1..20) * 50,
            shared.random_range(1..16) * 64,
            &uid[5..10],
            created + random.random_range(1..30),
            hex::encode(id),
        )
        .unwrap();
    }
    text.into_bytes()
}
