//! Druid's side of docs/usage/recipes.md. Each test installs a recipe's values, and makes the requests of its application.

use std::{fs, path::PathBuf};

use anyhow::{Context as _, Result, ensure};
use api::v1alpha1::Etcd;
use base64::{Engine as _, prelude::BASE64_STANDARD};
use e2e::{
    TestNamespace,
    client::{client_address, connect},
    installation::CLUSTER_CHART,
    namespace::run,
    store::Store,
    tls::has_valid_certificates,
};
use etcd_client::{
    Certificate, Client, GetOptions, Identity, LockOptions, Permission, PutOptions, TlsOptions,
    UserAddOptions,
};
use rcgen::{CertificateParams, DnType, ExtendedKeyUsagePurpose, Issuer, KeyPair};
use serde_json::{Value, json};
use tempfile::TempDir;
use testkit::{
    eventually::eventually,
    machine::{execute, tool},
    steps::expect_error,
};

use super::mount;

const PAGE: &str = include_str!("../../../../docs/usage/recipes.md");

/// A release of a recipe, as the Etcd `t1` with one member.
struct Recipe {
    ns: TestNamespace,
    address: String,
    folder: TempDir,
}

impl Recipe {
    async fn install(ns: TestNamespace, title: &str) -> Result<Self> {
        let (_, section) = PAGE
            .split_once(&format!("\n## {title}\n"))
            .context("the section")?;
        let block = section
            .split("```yaml\n")
            .nth(1)
            .and_then(|rest| rest.split("```").next());
        let mut values: Value = serde_saphyr::from_str(block.context("the values")?)?;
        let own = json!({
            "name": "t1", "replicas": 1, "quota": "256Mi", "storageCapacity": "1Gi", "resources": {"requests": {"cpu": "300m"}},
            "spec": {"backup": {"store": ns.store(Store::S3, "backup").await?}},
        });
        json_patch::merge(&mut values, &own);
        let folder = tempfile::tempdir()?;
        let file = folder.path().join("values.json").display().to_string();
        fs::write(&file, values.to_string())?;
        execute(
            tool("helm")?,
            &["install", "app", CLUSTER_CHART, "-n", &ns.name, "-f", &file],
        )
        .await?;
        ns.wait_for_reason("BackupReady", "BackupSucceeded").await?;
        ns.wait_until_ready("t1").await?;
        let address = client_address(&ns, "t1").await?;
        Ok(Self { ns, address, folder })
    }

    /// The name in the Secret's endpoint, which this machine doesn't resolve.
    fn host(&self) -> String {
        format!("t1-client.{}.svc", self.ns.name)
    }

    /// The user's Secret as it is now.
    async fn secret(&self, user: &str) -> Result<PathBuf> {
        mount(&self.ns, user, self.folder.path()).await
    }

    async fn connect(&self, ca: Vec<u8>, identity: Identity) -> Result<Client> {
        let tls = TlsOptions::new()
            .ca_certificate(Certificate::from_pem(ca))
            .identity(identity);
        connect(
            &[format!("https://{}:2379", self.address)],
            Some(tls.domain_name(self.host())),
        )
        .await
    }

    /// Connects with the user's certificate, and trusts the CAs under the Secret's key `ca`.
    async fn client(&self, user: &str, ca: &str) -> Result<Client> {
        let secret = self.secret(user).await?;
        let file = |name: &str| fs::read(secret.join(name));
        self.connect(file(ca)?, Identity::from_pem(file("tls.crt")?, file("tls.key")?))
            .await
    }
}

/// Writes a key with a lease, and reads it by its prefix. Returns the revision.
async fn use_keys(client: &mut Client, prefix: &str) -> Result<i64> {
    let lease = PutOptions::new().with_lease(client.lease_grant(60, None).await?.id());
    client.put(format!("{prefix}key"), "", Some(lease)).await?;
    let read = client.get(prefix, Some(GetOptions::new().with_prefix())).await?;
    ensure!(read.count() > 0, "{prefix} is empty");
    Ok(read.header().context("a header")?.revision())
}

#[tokio::test]
#[ignore = "needs Druid in the dev cluster"]
async fn apisix_reads_its_whole_prefix_at_the_gateway() -> Result<()> {
    run("apisix", |ns| async move {
        let recipe = Recipe::install(ns, "APISIX").await?;
        let (secret, host) = (recipe.secret("apisix").await?, recipe.host());
        let call = async |path: &str, token: &str, body: Value| -> Result<Value> {
            let file = |name| secret.join(name).display().to_string();
            let arguments = [
                ["--cacert", &file("ca.crt")],
                ["--cert", &file("tls.crt")],
                ["--key", &file("tls.key")],
                ["--resolve", &format!("{host}:2379:{}", recipe.address)],
                ["--noproxy", "*"],
                ["--header", &format!("Authorization: {token}")],
                ["--data", &body.to_string()],
                ["--silent", &format!("https://{host}:2379/v3/{path}")],
            ];
            Ok(serde_json::from_str(
                &execute("curl", arguments.as_flattened()).await?,
            )?)
        };
        let text = |name| fs::read_to_string(secret.join(name));
        let login = call(
            "auth/authenticate",
            "",
            json!({"name": text("username")?, "password": text("password")?}),
        )
        .await?;
        let (token, encode) = (login["token"].as_str().context("a token")?, |key| {
            BASE64_STANDARD.encode(key)
        });
        call(
            "kv/put",
            token,
            json!({"key": encode("/apisix/routes/"), "value": encode("init_dir")}),
        )
        .await?;
        let all = call(
            "kv/range",
            token,
            json!({"key": encode("/apisix"), "range_end": encode("/apisiy")}),
        )
        .await?;
        ensure!(all["count"] == "1", "{all}");
        let other = call("kv/range", token, json!({"key": encode("/other")})).await?;
        ensure!(other.to_string().contains("permission denied"), "{other}");
        Ok(())
    })
    .await
}

#[tokio::test]
#[ignore = "needs Druid in the dev cluster"]
async fn milvus_uses_its_prefixes_and_checks_the_members() -> Result<()> {
    run("milvus", |ns| async move {
        let mut client = Recipe::install(ns, "Milvus")
            .await?
            .client("milvus", "ca.crt")
            .await?;
        for prefix in [
            "by-dev/config",
            "by-dev/meta/session/",
            "by-dev/kv/",
            "woodpecker/logs/",
        ] {
            use_keys(&mut client, prefix).await?;
        }
        #[expect(clippy::disallowed_methods, reason = "the application asks without a quorum too")]
        let listed = client.member_list().await?;
        ensure!(listed.members().len() == 1);
        client
            .alarm(etcd_client::AlarmAction::Get, etcd_client::AlarmType::None, None)
            .await?;
        // Milvus takes this answer for a healthy member.
        expect_error(client.get("health", None).await, "permission denied")
    })
    .await
}

async fn serve_an_api_server_that_compacts(title: &'static str, user: &'static str) -> Result<()> {
    run(user, |ns| async move {
        let mut client = Recipe::install(ns, title).await?.client(user, "ca.crt").await?;
        let revision = use_keys(&mut client, "/registry/").await?;
        client.put("compact_rev_key", revision.to_string(), None).await?;
        client.compact(revision, None).await?;
        client.status().await?;
        ensure!(client.snapshot().await?.message().await?.is_some());
        Ok(())
    })
    .await
}

#[tokio::test]
#[ignore = "needs Druid in the dev cluster"]
async fn vcluster_compacts() -> Result<()> {
    serve_an_api_server_that_compacts("vcluster", "vcluster").await
}

#[tokio::test]
#[ignore = "needs Druid in the dev cluster"]
async fn karmada_compacts() -> Result<()> {
    serve_an_api_server_that_compacts("Karmada", "karmada").await
}

#[tokio::test]
#[ignore = "needs Druid in the dev cluster"]
async fn mayastor_takes_a_lock_without_a_login() -> Result<()> {
    run("mayastor", |ns| async move {
        let recipe = Recipe::install(ns, "Mayastor").await?;
        let mut client = connect(&[format!("http://{}:2379", recipe.address)], None).await?;
        let lease = LockOptions::new().with_lease(client.lease_grant(60, None).await?.id());
        client.lock("/openebs.io/mayastor/lock", Some(lease)).await?;
        use_keys(&mut client, "/openebs.io/mayastor/").await.map(drop)
    })
    .await
}

/// Signs a tenant's certificate as Kamaji does: by the first CA of the file, which the tenant also trusts as a whole. Returns
/// the CAs, and a client with that certificate.
async fn kamaji_tenant(recipe: &Recipe) -> Result<(String, Client)> {
    let secret = recipe.secret("kamaji").await?;
    let text = |name| fs::read_to_string(secret.join(name));
    let cas = text("authority.crt")?;
    let issuer = Issuer::from_ca_cert_pem(&cas, KeyPair::from_pem(&text("authority.key")?)?)?;
    let (mut wanted, key) = (CertificateParams::default(), KeyPair::generate()?);
    wanted.distinguished_name.push(DnType::CommonName, "tenant");
    wanted.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
    let identity = Identity::from_pem(wanted.signed_by(&key, &issuer)?.pem(), key.serialize_pem());
    let client = recipe.connect(cas.clone().into_bytes(), identity).await?;
    Ok((cas, client))
}

#[tokio::test]
#[ignore = "needs Druid in the dev cluster"]
async fn kamaji_signs_for_its_tenants_through_a_replacement_of_the_ca() -> Result<()> {
    run("kamaji", |ns| async move {
        let recipe = Recipe::install(ns.clone(), "Kamaji").await?;
        let mut kamaji = recipe.client("kamaji", "authority.crt").await?;
        kamaji
            .user_add("tenant", "", Some(UserAddOptions::new().with_no_pwd()))
            .await?;
        kamaji.role_add("tenant").await?;
        kamaji
            .role_grant_permission("tenant", Permission::read_write("/tenant/").with_prefix())
            .await?;
        kamaji.user_grant_role("tenant", "tenant").await?;
        let mut earlier = Vec::new();
        for (operation, count) in [("reconcile", 1), ("rotate-ca", 2), ("drop-old-ca", 1)] {
            ns.request_operation("t1", operation).await?;
            let cas = eventually(async || {
                let (cas, mut tenant) = kamaji_tenant(&recipe).await?;
                ensure!(
                    cas.matches("BEGIN").count() == count && !earlier.contains(&cas),
                    "the CAs don't follow {operation}"
                );
                use_keys(&mut tenant, "/tenant/").await?;
                expect_error(tenant.get("/other/", None).await, "permission denied")?;
                recipe
                    .client("kamaji", "authority.crt")
                    .await?
                    .user_get("tenant")
                    .await?;
                Ok(cas)
            });
            let cas = cas.await?;
            earlier.push(cas);
            ns.wait_until("t1", "have valid certificates", |etcd: &Etcd| {
                has_valid_certificates(etcd)
            })
            .await?;
        }
        Ok(())
    })
    .await
}
