//! The images that the disks of a lab are overlays on. Frozen machines only resume on the same ones.

use std::collections::BTreeMap;

use images::Image;
use images::disk::Disk;
use model::plan::NodePlan;

use super::ID_DIGITS;
use crate::origin::digest;

/// What the nodes of a lab boot from. All of it stays in the store while this lives.
#[derive(Debug, Clone)]
pub(crate) struct LabImages {
    /// The recipe's image, if any node boots it.
    pub(crate) recipe: Option<Image>,
    /// The other images, by the `recipe` of their nodes.
    pub(crate) others: BTreeMap<String, Image>,
    /// The user's own disks, by node.
    pub(crate) disks: BTreeMap<String, Disk>,
    /// The digests of the k3s and the other files that are installed on those disks after boot.
    pub(crate) installed: Vec<String>,
}

impl LabImages {
    /// The recipe's image, if it is the only one.
    fn only_recipe(&self) -> Option<&Image> {
        self.recipe.as_ref().filter(|_| self.disks.is_empty() && self.others.is_empty())
    }

    /// The images of all recipes. That of the plan's recipe comes last.
    pub(crate) fn of_recipes(&self) -> impl Iterator<Item = &Image> {
        self.others.values().chain(&self.recipe)
    }

    /// The identifiers of what frozen machines are based on, besides their source.
    pub(crate) fn other_bases(&self) -> Vec<String> {
        let images = self.others.values().map(|image| image.id.as_str());
        images.chain(self.disks.values().map(Disk::id)).map(str::to_owned).collect()
    }

    /// The identifier that a node finds in its image.
    pub(crate) fn id_on(&self, node: &NodePlan) -> String {
        let other = node.recipe.as_ref().and_then(|recipe| self.others.get(recipe));
        other.map_or_else(|| self.source_id(), |image| image.id.clone())
    }

    /// Identifies them in the records of a run.
    pub(crate) fn id(&self) -> String {
        let ids = self.of_recipes().map(|image| image.id.as_str()).chain(self.disks.values().map(Disk::id));
        let mut ids: Vec<&str> = ids.collect();
        ids.dedup();
        match ids[..] {
            [one] => one.to_owned(),
            _ => digest(&ids.into_iter().map(str::as_bytes).collect::<Vec<_>>()).chars().take(ID_DIGITS).collect(),
        }
    }

    /// A digest of their content, and of what is installed on them.
    pub(crate) fn content(&self) -> String {
        if let Some(image) = self.only_recipe() {
            return image.root_sha256.clone();
        }
        let roots = self.of_recipes().map(|image| &image.root_sha256);
        let all = roots.chain(self.disks.values().map(|disk| &disk.content_sha256)).chain(&self.installed);
        digest(&all.map(String::as_bytes).collect::<Vec<_>>())
    }

    /// The identifier of the image that frozen machines name as their source. They list the user's disks separately.
    pub(crate) fn source_id(&self) -> String {
        self.recipe.as_ref().map_or_else(|| self.id(), |image| image.id.clone())
    }
}
