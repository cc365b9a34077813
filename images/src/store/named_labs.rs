//! The labs that users have frozen under a name. Unlike all else in the store, they cannot be made again, so they stay
//! until they are removed by name.

use super::{GcReport, ID_LEN, IMAGES, Store};
use crate::build::ROOT;
use crate::error::Error;
use crate::frozen_clusters::{CLUSTERS, FrozenCluster};
use crate::lock;
use crate::manifest::{LEASE, Manifest};
use crate::temp_folder::TempFolder;

impl Store {
    /// The names of the labs that were frozen under one, in alphabetical order.
    pub fn lab_names(&self) -> Result<Vec<String>, Error> {
        let mut names: Vec<String> = self.named_labs()?.into_iter().map(|lab| lab.name).collect();
        names.sort();
        Ok(names)
    }

    /// Removes the labs with these names, unless they are in use.
    pub async fn remove_labs(&self, names: &[String]) -> Result<GcReport, Error> {
        let _lock = lock::exclusive(&self.dir.join("build.lock"), || {}).await?;
        let mut report = GcReport::default();
        for lab in self.named_labs()?.iter().filter(|lab| names.contains(&lab.name)) {
            self.remove_unused(CLUSTERS, &lab.id, &mut report);
        }
        Ok(report)
    }

    pub(super) fn named_labs(&self) -> Result<Vec<Manifest>, Error> {
        let load = |id: &String| Manifest::load(&self.dir.join(CLUSTERS).join(id)).ok().flatten();
        let is_lab = |cluster: &Manifest| cluster.files.iter().any(|file| file.name == FrozenCluster::LAB_FILE);
        let clusters = self.ids(CLUSTERS)?;
        Ok(clusters.iter().filter_map(load).filter(|cluster| is_lab(cluster) && !cluster.has_name_of_run()).collect())
    }

    /// Makes an image that only named labs need unavailable to runs, so that the next one builds it again. It is then
    /// identified by its content, like an imported image. Returns whether it no longer needs its root file system.
    ///
    /// The caller holds the store's lock.
    pub(super) fn set_aside(&self, image: &Manifest, report: &mut GcReport) -> bool {
        let Some(content) = image.digest_of(ROOT).and_then(|digest| digest.get(..ID_LEN)) else { return false };
        if image.id == content {
            return true;
        }
        let what = format!("{IMAGES}/{}", image.id);
        let moved = match lock::try_exclusive(&self.dir.join(&what).join(LEASE)) {
            Ok(Some(_held)) => self.move_image(image, content),
            Ok(None) => {
                report.in_use.push(what);
                return false;
            }
            Err(error) => Err(error),
        };
        report.note(what, 0, moved)
    }

    /// Gives an image another identifier. Wherever this is interrupted, each lab names an image that exists.
    fn move_image(&self, image: &Manifest, new_id: &str) -> Result<(), Error> {
        if !matches!(self.lease(IMAGES, new_id), Ok(Some(_))) {
            let work = TempFolder::new(&self.dir)?;
            for file in &image.files {
                let path = self.dir.join(IMAGES).join(&image.id).join(&file.name);
                std::fs::hard_link(&path, work.dir.join(&file.name)).map_err(Error::io("link", &path))?;
            }
            self.replace(IMAGES, work, &Manifest { id: new_id.to_owned(), made_from: None, ..image.clone() })?;
        }
        for lab in self.named_labs()? {
            let mut moved = lab.clone();
            for source in moved.made_from.iter_mut().chain(&mut moved.disks).filter(|source| **source == image.id) {
                new_id.clone_into(source);
            }
            if moved != lab {
                moved.write(&self.dir.join(CLUSTERS).join(&lab.id))?;
            }
        }
        self.discard(IMAGES, &image.id)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use camino::Utf8Path;

    use super::*;
    use crate::ClusterName;
    use crate::manifest::{DigestKind, FileEntry};
    use crate::store::ROOTFS;

    const HOUR: Duration = Duration::from_secs(3600);

    fn id(letters: &str) -> String {
        letters.repeat(16)
    }

    /// Builds an image from the root file system `ee`, and returns its digest.
    fn build(store: &Store, letters: &str, content: &str) -> String {
        for (part, id, made_from) in [(ROOTFS, id("ee"), None), (IMAGES, id(letters), Some(id("ee")))] {
            let work = TempFolder::new(store.dir()).unwrap();
            std::fs::write(work.dir.join(ROOT), content).unwrap();
            let root = FileEntry::seal(&work.dir, ROOT, DigestKind::Sparse).unwrap();
            store.replace(part, work, &Manifest::new(&id, "debian", "v1", made_from, vec![root])).unwrap();
        }
        store.image(&id(letters)).unwrap().unwrap().root_sha256
    }

    /// Freezes a cluster on the image `aa`, with a helper on the image `bb`.
    fn freeze(store: &Store, letters: &str, name: &str, file: &str) {
        let place = store.new_cluster(1).unwrap().unwrap().based_on([id("bb")]);
        std::fs::write(place.dir().join(file), "frozen").unwrap();
        let name = ClusterName { id: id(letters), scenario: name.to_owned(), k3s: "v1".to_owned(), image: id("aa") };
        place.register(&name, &[file.to_owned()]).unwrap();
    }

    #[tokio::test]
    async fn a_named_lab_keeps_its_images_until_it_is_removed_by_name() {
        for (unused_for, max_bytes) in [(Duration::ZERO, None), (HOUR, Some(0))] {
            let dir = tempfile::tempdir().unwrap();
            let store = Store::open(Utf8Path::from_path(dir.path()).unwrap()).unwrap();
            let images = [("aa", "old"), ("bb", "helper")].map(|(of, content)| (id(of), build(&store, of, content)));
            freeze(&store, "01", "formed", FrozenCluster::LAB_FILE);
            freeze(&store, "02", "20260101T120000Z-smoke-abcdef", FrozenCluster::LAB_FILE);
            freeze(&store, "03", "smoke", "server-1.memory");

            // The second round has a newer image under the first one's identifier.
            for _ in 0..2 {
                let report = store.gc(unused_for, max_bytes).await.unwrap();
                assert!(report.failed.is_empty(), "{report:?}");
                assert_eq!(store.ids(CLUSTERS).unwrap(), [id("01")]);
                assert!(store.image(&id("aa")).unwrap().is_none() && store.ids(ROOTFS).unwrap().is_empty());
                build(&store, "aa", "new");
                for (id, digest) in &images {
                    assert_eq!(store.image_with_content(id, digest).unwrap().unwrap().root_sha256, *digest);
                }
            }
            assert!(store.verify().await.unwrap().iter().all(|artifact| artifact.faults.is_empty()));

            assert_eq!(store.lab_names().unwrap(), ["formed"]);
            store.remove_labs(&["formed".to_owned()]).await.unwrap();
            store.gc(unused_for, max_bytes).await.unwrap();
            assert!(store.verify().await.unwrap().is_empty());
        }
    }

    #[tokio::test]
    async fn an_image_that_is_in_use_or_recent_stays_where_runs_find_it() {
        let dir = tempfile::tempdir().unwrap();
        let store = Store::open(Utf8Path::from_path(dir.path()).unwrap()).unwrap();
        build(&store, "aa", "old");
        freeze(&store, "01", "formed", FrozenCluster::LAB_FILE);
        assert_eq!(store.gc(HOUR, None).await.unwrap(), GcReport::default());
        let _running = store.image(&id("aa")).unwrap().unwrap();
        let report = store.gc(Duration::ZERO, None).await.unwrap();
        assert_eq!((report.removed, report.in_use), (Vec::new(), vec![format!("{IMAGES}/{}", id("aa"))]));
    }
}
