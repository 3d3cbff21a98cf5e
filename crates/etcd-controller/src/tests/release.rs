//! The versions and images that the code, the chart and the tests name.

use api::etcd_version::EtcdVersion;
use serde_json::Value;

use crate::Images;

fn read(path: &str) -> String {
    std::fs::read_to_string(format!("{}/../../{path}", env!("CARGO_MANIFEST_DIR"))).unwrap()
}

fn chart(file: &str) -> Value {
    serde_saphyr::from_str(&read(&format!("deploy/helm/druid/{file}"))).unwrap()
}

#[test]
fn programs_chart_and_images_have_one_version() {
    let version = env!("CARGO_PKG_VERSION");
    assert_eq!(chart("Chart.yaml")["version"], version);
    assert_eq!(chart("Chart.yaml")["appVersion"], version);
    let image = &chart("values.yaml")["image"];
    assert_eq!(image["tag"], "", "the tag is the appVersion");
    let registry = image["registry"].as_str().unwrap();
    assert_eq!(
        Images::default().steward,
        format!("{registry}/etcd-steward:{version}")
    );
}

#[test]
fn the_default_etcd_is_the_one_that_the_tests_run() {
    let image = Images::default().etcd;
    assert_eq!(chart("values.yaml")["etcd"]["image"], image);
    let version = EtcdVersion::of_image(&image).unwrap();
    let module = format!("go.etcd.io/etcd/server/v3 v{version}\n");
    assert!(read("e2e/cluster/tools/go.mod").contains(&module), "{module}");
}

#[test]
fn the_chart_for_one_cluster_has_that_version_too() {
    let chart: Value = serde_saphyr::from_str(&read("deploy/helm/etcd-cluster/Chart.yaml")).unwrap();
    assert_eq!(
        [&chart["version"], &chart["appVersion"]],
        [env!("CARGO_PKG_VERSION"); 2]
    );
}
