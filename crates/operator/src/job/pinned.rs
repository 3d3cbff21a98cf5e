//! Jobs of an Etcd whose `spec.backup.image` pins the steward of an earlier release. Pure.

use std::sync::Arc;

use api::{capability::Capability, v1alpha1::EtcdMember};

use super::StewardJob;

impl StewardJob {
    /// Leaves out the flags that the pinned image would refuse, by what the Etcd's `members` report about it. A command
    /// that it lacks runs in `default_image`.
    pub fn fit_to_pinned_image(mut self, members: &[Arc<EtcdMember>], default_image: &str) -> Self {
        if self.image == default_image || Capability::JobsByEtcdUid.lacked_by(members).is_none() {
            return self;
        }
        if self.args.first().is_some_and(|command| command == "compact") {
            self.args
                .retain(|arg| arg != "--verify" && !arg.starts_with("--etcd-uid="));
        } else {
            default_image.clone_into(&mut self.image);
        }
        self
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_pinned_image_gets_only_what_it_knows() {
        let (old, new) = (
            json!({"capabilities": ["Downgrade"]}),
            json!({"capabilities": Capability::reported()}),
        );
        for (status, image, command, expected) in [
            (&old, "pinned", "compact", "pinned compact --allow-http"),
            (
                &old,
                "pinned",
                "prune",
                "own prune --etcd-uid=u --verify --allow-http",
            ),
            (
                &old,
                "own",
                "compact",
                "own compact --etcd-uid=u --verify --allow-http",
            ),
            (
                &new,
                "pinned",
                "compact",
                "pinned compact --etcd-uid=u --verify --allow-http",
            ),
        ] {
            let member = serde_json::from_value(json!({"metadata": {}, "status": status})).unwrap();
            let job = StewardJob {
                image: image.to_owned(),
                args: [command, "--etcd-uid=u", "--verify", "--allow-http"]
                    .map(str::to_owned)
                    .into(),
                ..StewardJob::default()
            };
            let job = job.fit_to_pinned_image(&[Arc::new(member)], "own");
            assert_eq!(format!("{} {}", job.image, job.args.join(" ")), expected);
        }
    }
}
