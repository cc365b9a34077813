//! Finds the settings that a run already has, which its verdict must not advise.

use kvm::Accel;
use model::plan::{Phase, Plan};
use model::scenario::Role;
use verdict::Setting;

pub(super) fn of(plan: &Plan) -> Vec<Setting> {
    let vcpus = || plan.nodes.iter().map(|node| node.vcpus);
    let servers = plan.members().filter(|node| node.role == Role::Server).count();
    let has_phase = |phase| plan.phase(phase).is_some() && !plan.without.contains(&phase);
    let own_images: Vec<_> = plan.nodes.iter().filter_map(|node| node.own_image.as_ref()).collect();
    let all = [
        (Setting::AutoVcpus, plan.oversubscription.all_auto),
        (Setting::OneVcpu, vcpus().all(|count| count == 1)),
        (Setting::SeveralVcpus, plan.oversubscription.all_auto || plan.members().all(|node| node.vcpus > 1)),
        (Setting::SpareCpus, vcpus().sum::<u32>() < plan.host.cores),
        (Setting::ThreeServers, servers >= 3),
        (Setting::Lean, plan.is_lean()),
        (Setting::Restart, !plan.has_installer),
        (Setting::Sanitize, has_phase(Phase::Sanitize)),
        (Setting::Prewarm, has_phase(Phase::Prewarm)),
        (Setting::Login, !own_images.is_empty() && own_images.iter().all(|image| image.login.is_some())),
        (Setting::Kvm, plan.host.accel == Accel::Kvm),
        (Setting::Emulation, plan.host.accel == Accel::Tcg),
    ];
    all.into_iter().filter_map(|(setting, is_set)| is_set.then_some(setting)).collect()
}
