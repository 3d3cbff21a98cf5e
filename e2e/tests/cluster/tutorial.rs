//! Runs the commands of docs/tutorial.md in one shell, and compares what its application prints with the page. Also runs the
//! example of the README.

use anyhow::{Context as _, Result, ensure};
use api::v1alpha1::Etcd;
use e2e::{
    TestNamespace,
    namespace::{WAIT_TIMEOUT, etcd, run},
    store::Store,
};
use serde_json::json;
use testkit::machine::{built_binary, execute};
use tokio::time::timeout;

const TUTORIAL: &str = include_str!("../../../docs/tutorial.md");
const README: &str = include_str!("../../../README.md");
const END_OF_STEP: &str = "end-of-step";

/// Runs the druidctl in `$0`, and answers its question as the page says.
const PRELUDE: &str = r#"druidctl() { "$0" "$@" <<<main; }"#;

struct Step<'a> {
    commands: &'a str,
    shown_output: Option<&'a str>,
}

/// The page's `sh` blocks, each with the `text` block after it. The alternative for other clusters is marked `bash`.
fn steps(page: &str) -> impl Iterator<Item = Step<'_>> {
    page.split("```sh\n").skip(1).filter_map(|rest| {
        let mut blocks = rest.split("```").step_by(2);
        Some(Step {
            commands: blocks.next()?,
            shown_output: blocks.next().and_then(|block| block.strip_prefix("text\n")),
        })
    })
}

#[tokio::test]
#[ignore = "needs Druid in the dev cluster"]
async fn the_tutorial_gets_the_deleted_keys_back() -> Result<()> {
    run("tutorial", |ns| async move {
        // The tutorial borrows the store of the demo's Etcd, which needs no pods for that.
        let backup = json!({"store": ns.store(Store::S3, "demo-backup").await?});
        ns.apply::<Etcd>(&etcd("demo", 0, &backup)).await?;
        let shop = TestNamespace {
            name: format!("{}-shop", ns.name),
            ..ns.clone()
        };
        let page = TUTORIAL
            .replace("shop", &shop.name)
            .replace("-n default", &format!("-n {}", ns.name));

        let mut commands: Vec<_> = steps(&page).map(|step| step.commands).collect();
        // The last step deletes the namespace with its Events.
        let clean_up = commands.pop().context("the tutorial has no commands")?;
        let script = format!("{PRELUDE}\n{}", commands.join(&format!("echo {END_OF_STEP}\n")));
        let druidctl = built_binary("druidctl")?.display().to_string();
        let arguments = ["-euxo", "pipefail", "-c", &script, &druidctl];
        let printed = timeout(WAIT_TIMEOUT, execute("bash", &arguments))
            .await
            .context("the tutorial doesn't end")??;

        let mut last_answer = "";
        for (step, output) in steps(&page).zip(printed.split(END_OF_STEP).map(str::trim)) {
            if step.commands.contains("exec app") {
                let shown = step.shown_output.map(str::trim);
                ensure!(shown == Some(output), "{}printed\n{output}", step.commands);
                last_answer = output;
            }
        }
        ensure!(
            last_answer == "/stock/apples\n12\n/stock/pears\n7",
            "after the rewind, the application reads {last_answer:?}"
        );
        shop.check_quiet().await?;
        execute("bash", &["-euc", clean_up]).await.map(drop)
    })
    .await
}

#[tokio::test]
#[ignore = "needs Druid in the dev cluster"]
async fn the_example_of_the_readme_takes_a_snapshot() -> Result<()> {
    run("readme", |ns| async move {
        let store = ns.store(Store::S3, "demo-backup").await?;
        let field = |name: &str| {
            store[name]
                .as_str()
                .with_context(|| format!("the store has no {name}"))
        };
        let example = steps(README).find(|step| step.commands.starts_with("kubectl"));
        let example = example.context("the README has no example")?;
        let script = example
            .commands
            .replace("kubectl", &format!("kubectl -n {}", ns.name))
            .replace("prefix: hello", &format!("prefix: {}", field("prefix")?))
            .replace("http://10.88.0.1:9000", field("endpointOverride")?);
        let printed = execute("bash", &["-euc", &script]).await?;

        let headings = |text: &str| {
            let lines = text.lines().filter(|line| line.starts_with("NAME"));
            lines
                .flat_map(str::split_whitespace)
                .collect::<Vec<_>>()
                .join(" ")
        };
        let shown = example.shown_output.context("the README shows no output")?;
        ensure!(headings(shown) == headings(&printed), "it prints\n{printed}");
        ns.check_quiet().await
    })
    .await
}
