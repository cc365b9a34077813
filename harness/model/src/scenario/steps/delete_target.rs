//! Resolves a `delete` argument that could be either an object or a folder of manifests: `deploy/app`.

use camino::{Utf8Path, Utf8PathBuf};
use support::text::yaml::is_typo;

use super::Step;
use super::action::{Action, Removal};

/// Kubernetes's built-in kinds, and kubectl's short names for them.
const KINDS: &str = "apiservice certificatesigningrequest cj clusterrole clusterrolebinding cm configmap controllerrevision crd cronjob \
    csidriver csinode csr customresourcedefinition daemonset deploy deployment ds endpoint endpointslice ep ev event hpa \
    horizontalpodautoscaler ing ingress ingressclass ingressclasses ingresses job lease limitrange limits mutatingwebhookconfiguration \
    namespace netpol networkpolicies networkpolicy no node ns pc pdb persistentvolume persistentvolumeclaim po pod poddisruptionbudget \
    podtemplate priorityclass priorityclasses pv pvc quota rc replicaset replicationcontroller resourcequota role rolebinding rs \
    runtimeclass runtimeclasses sa sc secret service serviceaccount statefulset storageclass storageclasses sts svc \
    validatingwebhookconfiguration volumeattachment";

/// Treats the argument of a `delete` step as manifests if that path exists next to the scenario. A built-in kind means
/// the object, unless an earlier step applied that path: a folder `deployment/web` could be anything. An applied path
/// need not exist yet.
///
/// # Errors
/// Returns a message if the argument is neither an object nor a manifest.
pub(super) fn disambiguate(step: &mut Step, applied: &[Utf8PathBuf], folder: Option<&Utf8Path>) -> Result<(), String> {
    let (Action::Delete(removal), Some([word]), Some(folder)) =
        (&step.action, step.text.delete.as_ref().map(|items| items.0.as_slice()), folder)
    else {
        return Ok(());
    };
    let path = folder.join(word);
    let is_applied = applied.contains(&path);
    match removal {
        Removal::Object(object) => {
            let means_manifests = is_applied || !is_built_in_kind(&object.resource) && path.exists();
            if means_manifests && object.namespace.is_none() {
                step.action = Action::Delete(Removal::Manifests(vec![word.into()]));
            }
        }
        Removal::Manifests(_) if !word.contains(['/', '.']) && !is_applied && !path.exists() => {
            return Err(format!("`delete: {word}` must name an object (`{word}/NAME`) or a manifest"));
        }
        Removal::Manifests(_) => {}
    }
    Ok(())
}

fn is_built_in_kind(resource: &str) -> bool {
    // A group may follow the kind: `deployments.apps`.
    let word = resource.split('.').next().unwrap_or_default();
    KINDS.split(' ').any(|kind| word == kind || word.strip_suffix('s') == Some(kind))
}

/// Whether a name without a group is a built-in kind, possibly with a typo: `deploymnt`.
#[must_use]
pub fn resembles_built_in_kind(word: &str) -> bool {
    let is_like = |word: &str| KINDS.split(' ').any(|kind| word == kind || is_typo(word, kind));
    is_like(word) || word.strip_suffix('s').is_some_and(is_like)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn typos_in_built_in_kinds_are_recognized() {
        for word in ["deployment", "deployments", "deploymnt", "deplyoments", "po"] {
            assert!(resembles_built_in_kind(word), "{word}");
        }
        for word in ["certificate", "certificates", "widget", "issuers"] {
            assert!(!resembles_built_in_kind(word), "{word}");
        }
    }
}
