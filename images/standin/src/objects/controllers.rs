//! Controllers for what the API itself depends on. They create the objects that every cluster starts with and each
//! namespace's `default` ServiceAccount, empty namespaces and custom kinds that are being deleted, and make new custom
//! kinds available. Nothing here runs a workload.

use std::sync::Arc;
use std::time::Duration;

use serde_json::{Value, json};
use tokio::time::Instant;

use crate::etcd::client::{EtcdClient, EtcdError, KeyValue};
use crate::objects::deletion;
use crate::objects::error::ApiError;
use crate::objects::kinds::{self, DEFINITIONS, Kind, core};
use crate::objects::{prepare, store};
use crate::{logfmt, object_fields};

const CALL_TIMEOUT: Duration = Duration::from_secs(10);
/// How long old revisions of objects are kept, as on a real API server.
const RETENTION: Duration = Duration::from_secs(5 * 60);
/// Finalizer that keeps a deleted definition until its objects are gone.
const CLEANUP: &str = "customresourcecleanup.apiextensions.k8s.io";

fn definitions() -> Result<Kind, ApiError> {
    kinds::of_plural("apiextensions.k8s.io", DEFINITIONS).ok_or_else(ApiError::no_such_path)
}

/// An object as it is stored at its creation.
fn new_object(kind: &Kind, mut object: Value) -> Value {
    object["apiVersion"] = json!(kind.api_version());
    object["kind"] = json!(kind.name);
    prepare::create(kind, &mut object, &object_fields::now_text());
    object
}

/// Atomically creates the namespaces and the service that every cluster has, unless they already exist.
pub(crate) async fn create_initial_objects(
    etcd: &EtcdClient,
    service_ip: Option<String>,
    port: u16,
) -> Result<(), ApiError> {
    let (namespaces, services) = (core("namespaces")?, core("services")?);
    let mut objects: Vec<(String, Vec<u8>)> = ["default", "kube-system", "kube-public", "kube-node-lease"]
        .iter()
        .map(|name| {
            let object = new_object(&namespaces, json!({"metadata": {"name": name}}));
            (namespaces.prefix(None) + name, store::stored(&object))
        })
        .collect();
    let service = json!({
        "metadata": {"name": "kubernetes", "namespace": "default", "labels": {"component": "apiserver", "provider": "kubernetes"}},
        "spec": {
            "clusterIP": service_ip, "clusterIPs": [service_ip],
            "ports": [{"name": "https", "port": 443, "protocol": "TCP", "targetPort": port}],
        },
    });
    let key = services.prefix(Some("default")) + "kubernetes";
    objects.push((key, store::stored(&new_object(&services, service))));
    etcd.put_all_if_absent(&objects, CALL_TIMEOUT).await?;
    Ok(())
}

/// The controller of namespaces and CustomResourceDefinitions. It runs where kube-controller-manager leads.
pub(crate) struct ObjectController {
    etcd: Arc<EtcdClient>,
    /// The certificate by which pods trust the API server.
    ca_pem: String,
    /// Definitions are large: only those that changed after this revision are read.
    seen: i64,
    /// A revision that will be compacted when it is old enough.
    oldest: Option<(Instant, i64)>,
}

impl ObjectController {
    pub(crate) fn new(etcd: Arc<EtcdClient>, ca_pem: String) -> Self {
        Self { etcd, ca_pem, seen: 0, oldest: None }
    }

    /// The prefixes that it reads in each round: all namespaces and their accounts, and the definitions that have
    /// changed.
    pub(crate) fn watched_prefixes(&self) -> Result<[(String, i64); 3], ApiError> {
        let (namespaces, accounts) = (core("namespaces")?, core("serviceaccounts")?);
        Ok([(namespaces.prefix(None), 0), (accounts.prefix(None), 0), (definitions()?.prefix(None), self.seen + 1)])
    }

    /// Runs one round on `found`, the keys of those prefixes at `revision`.
    pub(crate) async fn round(&mut self, found: [Vec<KeyValue>; 3], revision: i64) {
        if let Err(error) = self.control(found, revision).await {
            logfmt::klog('E', "namespace_controller.go:162", &format!("failed to sync namespaces: {error}"));
        }
    }

    async fn control(&mut self, found: [Vec<KeyValue>; 3], revision: i64) -> Result<(), ApiError> {
        let [namespaces, accounts, defined] = found;
        for namespace in objects(&namespaces)? {
            let name = object_fields::name(&namespace).to_owned();
            if deletion::is_marked(&namespace) {
                self.empty_namespace(namespace, &name).await?;
            } else if !accounts.iter().any(|kv| kv.key.ends_with(&format!("/{name}/default"))) {
                self.populate_namespace(&name).await?;
            }
        }
        let mut done = true;
        for definition in objects(&defined)? {
            done &= self.control_definition(definition).await?;
        }
        if done {
            self.seen = revision;
        }
        self.compact(revision).await
    }

    /// Compacts the history older than [`RETENTION`]. Watches from before then are rejected as too old.
    async fn compact(&mut self, revision: i64) -> Result<(), ApiError> {
        let (since, old) = *self.oldest.get_or_insert((Instant::now(), revision));
        if since.elapsed() < RETENTION {
            return Ok(());
        }
        self.oldest = Some((Instant::now(), revision));
        match self.etcd.compact(old, CALL_TIMEOUT).await {
            // Another server compacted it before losing the leadership.
            Err(error) if error.is_compacted() => Ok(()),
            compacted => Ok(compacted?),
        }
    }

    /// Creates the `default` ServiceAccount and the ConfigMap with the CA's certificate in a namespace.
    async fn populate_namespace(&self, namespace: &str) -> Result<(), ApiError> {
        let (maps, accounts) = (core("configmaps")?, core("serviceaccounts")?);
        let ca =
            json!({"metadata": {"name": "kube-root-ca.crt", "namespace": namespace}, "data": {"ca.crt": self.ca_pem}});
        let account = json!({"metadata": {"name": "default", "namespace": namespace}});
        for (kind, object) in [(&maps, ca), (&accounts, account)] {
            match store::create(&self.etcd, kind, new_object(kind, object)).await {
                Err(error) if error.code != 409 => return Err(error),
                _ => {}
            }
        }
        Ok(())
    }

    /// Deletes what is in a namespace, and the namespace once nothing is left.
    async fn empty_namespace(&self, mut namespace: Value, name: &str) -> Result<(), ApiError> {
        let mut left = 0;
        for kind in kinds::all(&self.etcd).await?.iter().filter(|k| k.namespaced) {
            left += self.delete_all(kind, Some(name)).await?;
        }
        if left == 0 {
            namespace["spec"]["finalizers"] = json!([]);
            self.update_or_delete(&core("namespaces")?, namespace).await?;
        }
        Ok(())
    }

    /// Deletes all objects of a kind, and returns how many are still waiting for their finalizers.
    async fn delete_all(&self, kind: &Kind, namespace: Option<&str>) -> Result<usize, ApiError> {
        let mut left = 0;
        for object in store::list(&self.etcd, kind, namespace).await?.items {
            match deletion::delete(&self.etcd, kind, object, &object_fields::now_text()).await? {
                Some(deletion::Deleted::Gone(_)) => {}
                _ => left += 1,
            }
        }
        Ok(left)
    }

    /// Deletes an object that is marked for deletion and has no finalizers left; updates any other. Returns `false` if
    /// there was a concurrent write.
    async fn update_or_delete(&self, kind: &Kind, object: Value) -> Result<bool, ApiError> {
        let at = store::revision(&object).unwrap_or_default();
        if deletion::is_marked(&object) && !deletion::has_finalizers(&object) {
            return Ok(store::delete(&self.etcd, kind, &object, at).await?.is_some());
        }
        Ok(store::replace(&self.etcd, kind, object, at).await?.is_some())
    }

    /// Makes the kind of a new definition available, or removes a deleted one with its objects. Returns whether that is
    /// complete.
    async fn control_definition(&self, mut definition: Value) -> Result<bool, ApiError> {
        let kind = definitions()?;
        if deletion::is_marked(&definition) {
            let mut left = 0;
            if let Some(custom) = kinds::of_definition(&definition).first() {
                left = self.delete_all(custom, None).await?;
            }
            if left > 0 {
                return Ok(false);
            }
            if let Some(held) = definition["metadata"]["finalizers"].as_array_mut() {
                held.retain(|f| f != CLEANUP);
            }
            return self.update_or_delete(&kind, definition).await;
        }
        if object_fields::condition(&definition, "Established").is_some() {
            return Ok(true);
        }
        let condition = |kind: &str, reason: &str, message: &str| json!({"type": kind, "status": "True", "lastTransitionTime": object_fields::now_text(), "reason": reason, "message": message});
        definition["status"]["acceptedNames"] = definition["spec"]["names"].clone();
        definition["status"]["conditions"] = json!([
            condition("NamesAccepted", "NoConflicts", "no conflicts found"),
            condition("Established", "InitialNamesAccepted", "the initial names have been accepted"),
        ]);
        match definition["metadata"]["finalizers"].as_array_mut() {
            Some(held) => held.push(json!(CLEANUP)),
            None => definition["metadata"]["finalizers"] = json!([CLEANUP]),
        }
        self.update_or_delete(&kind, definition).await
    }
}

fn objects(kvs: &[KeyValue]) -> Result<Vec<Value>, EtcdError> {
    kvs.iter().map(store::object).collect()
}
