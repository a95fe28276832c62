//! Generates the sequences of edits from seeds, and lists the fixed sequences.
//!
//! A restart affects every sequence on a server, so the seeds are grouped into batches whose sequences restart at the same steps.

use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use rand::{RngExt as _, SeedableRng as _};

use super::model::{Edit, Model, Service, SliceEdit, Write};

pub(super) const STEPS: usize = 10;
const SEEDS_PER_BATCH: u64 = 50;
/// The steps that restart the controllers. The batches use these lists in turn.
const RESTARTS: [&[usize]; 4] = [&[5], &[3, 8], &[9], &[2]];

#[derive(Debug)]
pub(super) struct Script {
    /// This is also the name of the namespace.
    pub name: String,
    pub start: Service,
    pub edits: Vec<Edit>,
}

pub(super) fn batch_of(seed: u64) -> u64 {
    seed / SEEDS_PER_BATCH
}

pub(super) fn restarts_at(batch: u64, step: usize) -> bool {
    RESTARTS[usize::try_from(batch).unwrap() % RESTARTS.len()].contains(&step)
}

pub(super) fn generated(seed: u64) -> Script {
    let (mut rng, batch) = (StdRng::seed_from_u64(seed), batch_of(seed));
    let is_headless = rng.random_bool(0.25);
    let start = Service {
        selector: rng.random_bool(0.75).then_some("web"),
        is_headless,
        is_node_port: !is_headless && rng.random_bool(0.3),
        is_local: rng.random_bool(0.25),
        has_named_target: rng.random_bool(0.4),
        ..Service::default()
    };
    let mut draw = |step| {
        if restarts_at(batch, step) {
            Edit::Restart
        } else if step == 0 && start.selector.is_none() {
            Edit::WriteEndpoints(Write::Patch)
        } else if restarts_at(batch, step + 1) && rng.random_bool(0.3) {
            Edit::Slice(*[SliceEdit::TakeOver, SliceEdit::DeleteWithFinalizer].choose(&mut rng).unwrap())
        } else if step % 3 == 1 && rng.random_bool(0.3) {
            // Only some steps edit slices, because such a step has to wait a second for upstream's repair.
            Edit::Slice(
                *[SliceEdit::AddAddress, SliceEdit::ChangeAddress, SliceEdit::Delete]
                    .choose(&mut rng)
                    .unwrap(),
            )
        } else {
            ordinary_edit(&mut rng)
        }
    };
    // An edit that would have no effect is drawn again.
    let mut model = Model::new(start);
    let edit = |step| std::iter::repeat_with(|| draw(step)).find(|edit| model.apply(*edit)).unwrap();
    Script { name: format!("seed-{seed}"), start, edits: (0..STEPS).map(edit).collect() }
}

fn ordinary_edit(rng: &mut StdRng) -> Edit {
    let pod = rng.random_range(0..3);
    let weighted = [
        (Edit::Select("web"), 3),
        (Edit::Select("other"), 1),
        (Edit::RemoveSelector, 6),
        (Edit::ToggleExternalName, 2),
        (Edit::ToggleNodePort, 1),
        (Edit::ToggleLocal, 1),
        (Edit::TogglePublishNotReady, 1),
        (Edit::ToggleSkipMirror, 1),
        (Edit::ToggleNamedTarget, 1),
        (Edit::ToggleSecondPort, 1),
        (Edit::RenamePort, 1),
        (Edit::WriteEndpoints(Write::Patch), 2),
        (Edit::WriteEndpoints(Write::PatchWithPod), 1),
        (Edit::WriteEndpoints(Write::PatchFirstPort), 1),
        (Edit::WriteEndpoints(Write::Replace), 1),
        (Edit::WriteEndpoints(Write::Export), 1),
        (Edit::DeleteEndpoints, 2),
        (Edit::CreateOwnSlice, 1),
        (Edit::DeleteNodes, 2),
        (Edit::RegisterNode, 1),
        (Edit::LabelZone, 1),
        (Edit::AddPod, 2),
        (Edit::ToggleReady(pod), 3),
        (Edit::Relabel(pod), 1),
        (Edit::Terminate(pod), 1),
        (Edit::Finish(pod), 2),
        (Edit::DeletePod(pod), 2),
    ];
    weighted.choose_weighted(rng, |(_, weight)| *weight).unwrap().0
}

/// The sequences that once lost traffic, or that need a rare exception. They run with the first batch, so a restart follows each.
pub(super) fn fixed() -> Vec<Script> {
    use Edit::{
        DeleteEndpoints, DeleteNodes, Finish, RegisterNode, RemoveSelector, ToggleExternalName, ToggleReady,
    };
    let plain = Service { selector: Some("web"), ..Service::default() };
    let (write, export) = (Edit::WriteEndpoints(Write::Patch), Edit::WriteEndpoints(Write::Export));
    let add_to_slice = Edit::Slice(SliceEdit::AddAddress);
    let script =
        |name: &str, start, edits: &[Edit]| Script { name: name.to_owned(), start, edits: edits.to_vec() };
    vec![
        script(
            "external-name-rolled-back",
            plain,
            &[RemoveSelector, write, ToggleExternalName, ToggleExternalName],
        ),
        script("external-name-with-edited-slice", plain, &[RemoveSelector, add_to_slice, ToggleExternalName]),
        script(
            "external-name-with-export",
            Service { is_external_name: true, ..Service::default() },
            &[export],
        ),
        script("local", Service { is_node_port: true, is_local: true, ..plain }, &[RemoveSelector, write]),
        script("headless", Service { is_headless: true, has_named_target: true, ..plain }, &[RemoveSelector]),
        script("finished-pod-and-deleted-node", plain, &[ToggleReady(1), DeleteNodes, Finish(1)]),
        script("finished-pod-and-edit", plain, &[ToggleReady(1), write, Finish(1), RemoveSelector]),
        script(
            "repaired-slice",
            plain,
            &[DeleteNodes, add_to_slice, RemoveSelector, DeleteEndpoints, Finish(0)],
        ),
        script(
            "changed-address",
            plain,
            &[RemoveSelector, Edit::Slice(SliceEdit::ChangeAddress), Edit::DeletePod(0), write],
        ),
        script("registered-node", plain, &[DeleteNodes, RegisterNode]),
        script("deleted-endpoints", plain, &[RemoveSelector, DeleteEndpoints]),
    ]
}
