//! The fault `foreign_k3s`: the file behind the name of the k3s under test is a program for the other architecture (FM-7).

use std::time::Duration;

use camino::Utf8Path;
use images::elf::empty_program;
use model::plan::Phase;
use record::blocking::blocking;
use record::exit::Blame;
use record::failure::Failure;

use crate::context::Context;
use crate::k3s_binary::TestedK3s;

/// How long writing the program may take.
const WRITE_MAX: Duration = Duration::from_secs(30);

/// Writes the program into a lab's folder, and returns `k3s` with that file in place of its own.
pub(super) async fn substitute(cx: &Context, k3s: &TestedK3s, folder: &Utf8Path) -> Result<TestedK3s, Failure> {
    let (mut k3s, path) = (k3s.clone(), folder.join("k3s"));
    let replaced =
        cx.plan.nodes.iter().find(|node| node.own_image.is_none() && node.recipe.is_none()).map(|node| node.vm.arch);
    let write = blocking(move || -> Result<TestedK3s, Failure> {
        let Some((arch, binary)) = k3s.binaries.iter_mut().find(|(arch, _)| Some(**arch) == replaced) else {
            return Err(Failure::new(Blame::Configuration, "`foreign_k3s` cannot replace the k3s in your own image")
                .hint("use another k3s than `image`")
                .inconclusive());
        };
        let written =
            std::fs::write(&path, empty_program(arch.other())).and_then(|()| support::files::sha256_file(&path));
        let sha256 = written
            .map_err(|error| Failure::from_error(Blame::Environment, format!("failed to write {path}"), &error))?;
        (binary.path, binary.sha256) = (path, sha256);
        Ok(k3s)
    });
    cx.guard
        .race("the foreign k3s to be written", WRITE_MAX, write)
        .await
        .map_err(|failure| failure.in_phase(Phase::Image))
}
