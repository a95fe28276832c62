#!/usr/bin/env python3
"""Lists the public Rust items of the last release that the working tree has lost or changed.

Usage: hack/check-public-api.py [REVISION...]    (default: f9a7e717)

Compares rustdoc's JSON for each tree: paths, signatures, trait implementations, and the members
of structs and enums that callers can construct or match. cargo-semver-checks does not follow
re-exports between crates, on which the service-controllers facade relies.
The items of a revision are cached in ~/.cache/service-controller-manager/public-api.
Exits with status 1 if anything differs.
"""

import hashlib
import json
import os
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path
from typing import Any

Json = dict[str, Any]
ROOT = Path(__file__).resolve().parent.parent
TARGET = Path(os.environ.get("CARGO_TARGET_DIR", ROOT / "target")).resolve()
CACHE = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache", "service-controller-manager", "public-api")
# Each release was compared with the one before it, so the last one is enough.
RELEASE = "f9a7e717"
# This trait only allows constants as patterns, and no constant can hold an Arc.
UNOBSERVABLE = ("::text::Labels: StructuralPartialEq",)
# Types that have two names: the one that signatures use, and the one that was released first.
RENAMED = {
    "AddressRecord": "Holding",
    "AllocationTracker": "LiveLedger",
    "Allocations": "Ledger",
    "BandUsage": "Band",
    "CachedService": "Facts",
    "CachedVersion": "Mark",
    "ChangeCause": "Happened",
    "LedgerCache": "Known",
    "ListDisplay": "Shown",
    "Listeners": "Told",
    "ManagedSlice": "SliceKept",
    "OutOfRangeValue": "Stray",
    "ParentKind": "Whose",
    "PodUpdate": "PodFact",
    "PriorAllocations": "TakenBefore",
    "RangePreview": "Outlook",
    "ReconcileClock": "Look",
    "ReconcileId": "LookId",
    "ReconcileIds": "LookIds",
    "Record": "Entry",
    "RecordKind": "EntryKind",
    "RelatedObjects": "Around",
    "ReportOptions": "Questions",
    "ServiceFilter": "Asked",
    "Settings": "Question",
    "SinglePoolChooser": "Steered",
    "SliceKeeper": "SliceManager",
    "Trimmable": "Kept",
    "Trimmed": "Lean",
    "TruncatedList": "Many",
    "WatchOptions": "Wanted",
    "WatchProgress": "Fed",
}


def document(tree: Path) -> dict[str, Json]:
    """Returns rustdoc's JSON for each product crate."""
    for stale in TARGET.glob("doc/service_*.json"):
        stale.unlink()
    flags = "-Zunstable-options --output-format=json --document-hidden-items --cap-lints=allow"
    env = os.environ | {"RUSTC_BOOTSTRAP": "1", "RUSTDOCFLAGS": flags, "CARGO_TARGET_DIR": str(TARGET)}
    command = "cargo doc --quiet --no-deps --lib --workspace --exclude service-tests"
    subprocess.run(command.split(), cwd=tree, env=env, check=True)
    return {file.stem: json.loads(file.read_text()) for file in TARGET.glob("doc/service_*.json")}


def shape(value: Any) -> Any:
    """Removes what callers cannot observe from a signature: IDs, module paths and parameter names."""
    if isinstance(value, list):
        return [shape(member) for member in value]
    if not isinstance(value, dict):
        return value
    kept = {key: shape(member) for key, member in value.items() if key not in ("id", "const", "is_const", "expr")}
    if "path" in kept:
        name = kept["path"].split("::")[-1]
        kept["path"] = RENAMED.get(name, name)
    # The name of an `impl Trait` parameter is its source text, which repeats its bounds.
    if "kind" in kept and str(kept.get("name")).startswith("impl "):
        del kept["name"]
    if "is_c_variadic" in kept:
        kept["inputs"] = [type_ for _, type_ in kept["inputs"]]
    return kept


class Api:
    """The items that are reachable from the roots of a workspace's crates."""

    def __init__(self, crates: dict[str, Json]) -> None:
        self.crates = crates
        self.definitions = {
            (tuple(entry["path"]), entry["kind"]): (name, int(id_))
            for name, crate in crates.items()
            for id_, entry in crate["paths"].items()
            if entry["crate_id"] == 0 and id_ in crate["index"]
        }

    def items(self) -> dict[str, Any]:
        return dict(pair for name, crate in self.crates.items() for pair in self.walk(name, crate["root"], name))

    def members(self, crate: str, ids: list[int | None], path: str) -> Iterator[tuple[str, Any]]:
        for id_ in ids:
            if id_ is None:
                continue
            item = self.crates[crate]["index"][str(id_)]
            if use := item["inner"].get("use"):
                yield from self.walk(crate, use["id"], path if use["is_glob"] else f"{path}::{use['name']}")
            else:
                yield from self.walk(crate, id_, f"{path}::{item['name']}")

    def walk(self, crate: str, id_: int, path: str) -> Iterator[tuple[str, Any]]:
        index = self.crates[crate]["index"]
        if str(id_) not in index:
            entry = self.crates[crate]["paths"][str(id_)]
            if home := self.definitions.get((tuple(entry["path"]), entry["kind"])):
                yield from self.walk(*home, path)
            else:
                yield path, entry["path"][-1]
            return
        ((kind, body),) = index[str(id_)]["inner"].items()
        if kind in ("module", "trait"):
            yield f"{path} ({kind})", None
            yield from self.members(crate, body["items"], path)
        elif kind in ("struct", "enum", "variant"):
            ids, closed = fields(body)
            yield f"{path} ({kind})", shape(body.get("generics"))
            if closed and "non_exhaustive" not in index[str(id_)]["attrs"]:
                yield f"{path} (member list)", sorted(index[str(member)]["name"] for member in ids)
            yield from self.members(crate, ids, path)
            for impl in (index[str(impl)]["inner"]["impl"] for impl in body.get("impls", [])):
                # rustdoc also lists `impl From<T> for U` under T. If U is ours, it is compared there.
                subject = impl["for"].get("resolved_path", {}).get("id", id_)
                if subject != id_ and str(subject) in index:
                    continue
                if impl["trait"] is None:
                    yield from self.members(crate, impl["items"], path)
                elif not impl["blanket_impl"] and not impl["is_negative"]:
                    trait = shape(impl["trait"])
                    if not impl["is_synthetic"] or trait["path"] in ("Send", "Sync"):
                        yield f"{path}: {trait['path']}{trait['args'] or ''}", None
        else:
            yield f"{path} ({kind})", shape(body)


def fields(body: Json) -> tuple[list[int | None], bool]:
    """Returns the public fields or variants of a type, and whether it has no others."""
    if "variants" in body:
        return body["variants"], not body["has_stripped_variants"]
    if isinstance(body["kind"], str):
        return [], True
    (form,) = body["kind"].values()
    if isinstance(form, list):
        return form, None not in form
    return form["fields"], not form["has_stripped_fields"]


def report(revision: str, old: dict[str, Any], new: dict[str, Any]) -> int:
    """Prints the differences and returns the exit status."""
    old = {path: item for path, item in old.items() if not path.endswith(UNOBSERVABLE)}
    broken = [path for path in old if path not in new or old[path] != new[path]]
    for path in broken:
        listed = path in new and path.endswith("(member list)")
        print("changed" if path in new else "missing", path, *(sorted({*old[path]} ^ {*new[path]}) if listed else []))
    print(f"{len(old) - len(broken)} of {len(old)} public items of {revision} are unchanged")
    return int(bool(broken) or not old)


def use_current_profiles(manifest: Path) -> None:
    """Replaces the profiles, which end a manifest, so that cargo reuses the dependencies that it has already checked."""
    _, start, profiles = (ROOT / "Cargo.toml").read_text().partition("\n[profile.")
    manifest.write_text(manifest.read_text().partition(start)[0] + start + profiles)


def released_items(revision: str) -> dict[str, Any]:
    with tempfile.TemporaryDirectory() as tree:
        archive = subprocess.check_output(["git", "archive", revision], cwd=ROOT)
        # All trees share the target directory, where cargo compares modification times, so the files get the current time.
        subprocess.run(["tar", "-xm", "-C", tree], input=archive, check=True)
        use_current_profiles(Path(tree, "Cargo.toml"))
        return Api(document(Path(tree))).items()


def current_items() -> dict[str, Any]:
    """Documents a copy of the working tree, for the same reason. Touching the originals would make other builds stale."""
    command = "git ls-files -z --cached --others --exclude-standard"
    names = subprocess.check_output(command.split(), cwd=ROOT, text=True).split("\0")
    with tempfile.TemporaryDirectory() as tree:
        for name in filter(lambda name: (ROOT / name).is_file(), names):
            copy = Path(tree, name)
            copy.parent.mkdir(parents=True, exist_ok=True)
            shutil.copyfile(ROOT / name, copy)
        return Api(document(Path(tree))).items()


def cached_items(revision: str) -> dict[str, Any]:
    """The items of a revision depend only on its files, on rustdoc and on this script."""
    key = hashlib.sha256(Path(__file__).read_bytes())
    for command in (["git", "rev-parse", f"{revision}^{{tree}}"], ["rustdoc", "--version"]):
        key.update(subprocess.check_output(command, cwd=ROOT))
    file = CACHE / f"{key.hexdigest()}.json"
    if not file.exists():
        CACHE.mkdir(parents=True, exist_ok=True)
        partial = file.with_suffix(f".{os.getpid()}")
        partial.write_text(json.dumps(released_items(revision)))
        partial.replace(file)
    return dict(json.loads(file.read_text()))


def main() -> int:
    current = current_items()
    return max(report(revision, cached_items(revision), current) for revision in sys.argv[1:] or [RELEASE])


if __name__ == "__main__":
    sys.exit(main())
