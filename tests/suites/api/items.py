"""The public items of the library crates, from rustdoc's JSON. That omits the methods of a type without a public path."""

import json
import os
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

FORMAT_VERSION = 57

Json = dict[str, Any]
# A crate's name, and an item of its index.
Item = tuple[str, Json]


def document(root: Path) -> dict[str, Json]:
    """Returns rustdoc's JSON for each library in `crates/`."""
    command = ["cargo", "metadata", "--format-version=1", "--no-deps", "--locked"]
    metadata = json.loads(subprocess.run(command, cwd=root, check=True, stdout=subprocess.PIPE).stdout)
    libraries = {
        package["name"]: target["name"]
        for package in metadata["packages"]
        for target in package["targets"]
        if "lib" in target["kind"] and Path(package["manifest_path"]).parent.parent == root / "crates"
    }
    flags = "-Z unstable-options --output-format json --document-hidden-items --cap-lints allow"
    environment = os.environ | {"RUSTDOC": str(Path(__file__).with_name("rustdoc")), "RUSTDOCFLAGS": flags}
    command = ["cargo", "doc", "--quiet", "--locked", "--lib", "--no-deps", "--all-features"]
    subprocess.run(command + [f"--package={name}" for name in libraries], cwd=root, env=environment, check=True)
    output = Path(metadata["target_directory"]) / "doc"
    crates = {name: json.loads((output / f"{name}.json").read_text()) for name in libraries.values()}
    for name, crate in crates.items():
        if crate["format_version"] != FORMAT_VERSION:
            sys.exit(f"{name}.json has format {crate['format_version']}: adapt this script, which reads {FORMAT_VERSION}")
    return crates


class Api:
    def __init__(self, crates: dict[str, Json]) -> None:
        self.crates = crates
        # Another crate refers to an item by the path of its definition, which can lead through private modules.
        self.definitions = {
            (tuple(summary["path"]), summary["kind"]): (name, crate["index"][key])
            for name, crate in crates.items()
            for key, summary in crate["paths"].items()
            if summary["crate_id"] == 0 and key in crate["index"]
        }

    def resolve(self, crate: str, key: int | None) -> Item | None:
        """Returns `None` for an item of a third-party crate."""
        if item := self.crates[crate]["index"].get(str(key)):
            return crate, item
        summary = self.crates[crate]["paths"].get(str(key))
        return self.definitions.get((tuple(summary["path"]), summary["kind"])) if summary else None

    def children(self, crate: str, item: Json) -> Iterator[tuple[str, Item | None]]:
        ((kind, inner),) = item["inner"].items()
        index = self.crates[crate]["index"]
        keys: list[int | None] = []
        if kind == "type_alias" and "resolved_path" in inner["type"]:
            if target := self.resolve(crate, inner["type"]["resolved_path"]["id"]):
                yield from self.children(*target)
        elif kind in ("module", "trait"):
            keys = inner["items"]
        elif kind in ("struct", "enum", "variant"):
            shape = inner.get("kind") if isinstance(inner.get("kind"), dict) else {}
            fields = shape.get("tuple") or (shape.get("plain") or shape.get("struct") or {}).get("fields", [])
            blocks = [index[str(key)]["inner"]["impl"] for key in inner.get("impls", [])]
            keys = fields + inner.get("variants", []) + [key for b in blocks if not b["trait"] for key in b["items"]]
        for child in filter(None, (index.get(str(key)) for key in keys)):
            if use := child["inner"].get("use"):
                target = self.resolve(crate, use["id"])
                if not use["is_glob"]:
                    yield use["name"], target
                elif target:
                    yield from self.children(*target)
            elif child["name"]:
                yield child["name"], (crate, child)

    def walk(self, path: str, item: Item | None) -> Iterator[tuple[str, Item | None]]:
        """Yields each path below `path`. A field has a dot before it, because a method can have the same name."""
        yield path, item
        for name, child in self.children(*item) if item else ():
            separator = "." if child and "struct_field" in child[1]["inner"] else "::"
            yield from self.walk(path + separator + name, child)

    def items(self) -> Iterator[tuple[str, Item | None]]:
        for name, crate in self.crates.items():
            yield from self.walk(name, (name, crate["index"][str(crate["root"])]))
