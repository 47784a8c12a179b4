//! What the chart renders for the values that most charts have.

use serde_json::{Value, json};

use super::{EVERYTHING, list, outcome, render, text, tool};

#[test]
#[ignore = "needs Helm: `make sdk-all`"]
fn two_renderings_are_equal_and_have_no_secret() {
    for values in [
        "storage.nodes=3",
        EVERYTHING,
        "existingSecret=own",
        "injector.enabled=false",
    ] {
        let arguments = format!("--set {values}");
        let objects = render(&arguments);
        assert!(objects == render(&arguments), "{values}");
        assert!(
            objects.iter().all(|object| object["kind"] != "Secret"),
            "{values}"
        );
        assert!(
            objects
                .iter()
                .any(|object| object["kind"] == "ValidatingAdmissionPolicyBinding"),
            "{values}"
        );
    }

    let provided = render("--set existingSecret=own,injector.issuerRef.name=own");
    assert!(!json!(provided).to_string().contains("provisioner"));
}

#[test]
#[ignore = "needs Helm: `make sdk-all`"]
fn the_usual_values_reach_all_pods_and_a_part_overrides_them() {
    const REQUIRED: &str = "requiredDuringSchedulingIgnoredDuringExecution";
    let digest = format!("sha256:{}", "5a".repeat(32));
    let objects = render(&format!(
        "--set ingress.enabled=true,fullnameOverride=hub,image.digest={digest},tolerations[0].key=all,\
         securityContext.runAsUser=null,podSecurityContext.fsGroup=7,affinity.podAntiAffinity.{REQUIRED}[0].topologyKey=rack,\
         storage.tolerations[0].key=disk,storage.securityContext.readOnlyRootFilesystem=false,\
         storage.securityContext.runAsGroup=null,sidecar.securityContext.runAsUser=9,sidecar.builtIn=true"
    ));
    assert!(
        objects
            .iter()
            .all(|object| text(&object["metadata"]["name"]).starts_with("hub"))
    );

    let workloads: Vec<_> = objects
        .iter()
        .filter(|object| object["spec"]["template"].is_object())
        .collect();
    assert_eq!(workloads.len(), 4);
    for workload in workloads {
        let is_storage = workload["kind"] == "StatefulSet";
        let pod = &workload["spec"]["template"]["spec"];
        assert!(text(&pod["containers"][0]["image"]).ends_with(&format!("@{digest}")));
        assert_eq!(pod["securityContext"]["fsGroup"], 7);
        assert_eq!(
            pod["tolerations"],
            json!([{ "key": if is_storage { "disk" } else { "all" } }])
        );

        let security = &pod["containers"][0]["securityContext"];
        assert_eq!(security.get("runAsUser"), None);
        assert_eq!(security.get("runAsGroup").is_none(), is_storage);
        assert_eq!(security["runAsNonRoot"], true);
        assert_eq!(security["readOnlyRootFilesystem"], !is_storage);

        let terms = list(&pod["affinity"]["podAntiAffinity"][REQUIRED]);
        let keys: Vec<_> = terms
            .iter()
            .map(|term| text(&term["topologyKey"]))
            .collect();
        assert_eq!(
            keys.join(" "),
            if is_storage {
                "rack kubernetes.io/hostname"
            } else {
                "rack"
            }
        );
    }

    let sidecar = objects
        .iter()
        .find_map(|object| object["data"]["sidecar.json"].as_str())
        .expect("settings");
    let sidecar: Value = serde_json::from_str(sidecar).expect("JSON");
    assert!(text(&sidecar["image"]).ends_with(&digest));
    assert_eq!(sidecar["securityContext"]["runAsUser"], 9);
    assert_eq!(sidecar["extraArgs"], json!(["--built-in"]));
    assert_eq!(sidecar["join"], "hub-nodes.default.svc:50002");
}

#[test]
#[ignore = "needs Helm: `make sdk-all`"]
fn only_the_storage_nodes_get_the_join_token() {
    let objects = render(&format!("--set {EVERYTHING}"));
    let holders = objects
        .iter()
        .filter(|object| object.to_string().contains("join-token"));

    let kinds: Vec<_> = holders.map(|object| text(&object["kind"])).collect();
    assert_eq!(kinds, ["StatefulSet"]);
}

#[test]
#[ignore = "needs Helm: `make sdk-all`"]
fn the_notes_warn_if_apps_can_get_the_join_token() {
    let home = tempfile::tempdir().expect("a folder");
    for (namespace, values, warns) in [
        ("board", "injector.namespaces={shop}", false),
        ("board", "injector.namespaces={shop,board}", true),
        ("default", "injector.namespaces={shop}", true),
    ] {
        let line =
            format!("helm install callboard CHART --dry-run=client -n {namespace} --set {values}");
        let output = outcome(&mut tool(home.path(), &line)).expect("the chart renders");

        let (_, notes) = output.split_once("NOTES:").expect("notes");
        assert_eq!(notes.contains("WARNING"), warns, "{namespace}: {values}");
    }
}
