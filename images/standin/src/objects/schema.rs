//! Which lists and maps of an object are merged with a change, and which are replaced by it. Kubernetes' schemas define
//! that for each field; here it follows from the field's name, which covers the commonly applied kinds.
//! Source: `listType`, `listMapKey` and `structType` in `k8s.io/api`.

/// How the items of a list are identified.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ListKind {
    /// The list is a single value.
    Atomic,
    Set,
    /// By these fields.
    Keyed(&'static [&'static str]),
}

/// The schema of one field. The items of a list have the schema of that list.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Schema<'a> {
    /// In objects of custom kinds, maps are merged and lists are atomic, except in `metadata`.
    custom: bool,
    parent: &'a str,
    name: &'a str,
}

impl<'a> Schema<'a> {
    /// The schema of a whole object.
    pub(crate) fn new(custom: bool) -> Self {
        Self { custom, parent: "", name: "" }
    }

    pub(crate) fn field(self, name: &'a str) -> Self {
        Self { custom: self.custom, parent: self.name, name }
    }

    /// Selectors, and references to other objects, are single values.
    pub(crate) fn is_atomic_map(self) -> bool {
        !self.custom && (self.name == "selector" || self.name.ends_with("Selector") || self.name.ends_with("Ref"))
    }

    pub(crate) fn list(self) -> ListKind {
        use ListKind::{Atomic, Keyed, Set};
        match (self.parent, self.name) {
            ("metadata", "finalizers") => Set,
            ("metadata", "ownerReferences") => Keyed(&["uid"]),
            _ if self.custom => Atomic,
            (_, "containers" | "initContainers" | "ephemeralContainers") => Keyed(&["name"]),
            (_, "volumes" | "imagePullSecrets" | "env" | "secrets") => Keyed(&["name"]),
            ("containers" | "initContainers" | "ephemeralContainers", "ports") => Keyed(&["containerPort", "protocol"]),
            ("spec", "ports") => Keyed(&["port", "protocol"]),
            (_, "volumeMounts") => Keyed(&["mountPath"]),
            (_, "volumeDevices") => Keyed(&["devicePath"]),
            ("status", "conditions" | "addresses") => Keyed(&["type"]),
            (_, "hostAliases") => Keyed(&["ip"]),
            (_, "topologySpreadConstraints") => Keyed(&["topologyKey", "whenUnsatisfiable"]),
            _ => Atomic,
        }
    }
}
