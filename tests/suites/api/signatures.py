"""Describes an item as text that changes only if a caller could notice: not with a parameter's name, a move or a rename."""

from collections.abc import Iterable
from typing import Any, NamedTuple

from items import Api, Item, Json

# The shape of a type that callers can neither construct nor match exhaustively.
OPEN = "{..}"


class Signature(NamedTuple):
    text: str
    # Traits and their associated types, the form of a type, and `const` for a function. More of them break no caller.
    abilities: frozenset[str] = frozenset()

    def breaks(self, released: "Signature") -> str | None:
        is_open = released.text.endswith(OPEN) and self.text.startswith(released.text.removesuffix(OPEN))
        if self.text != released.text and not is_open:
            return f"was {released.text}, is {self.text}"
        if lost := released.abilities - self.abilities:
            return f"is no longer {', '.join(sorted(lost))}"
        return None


class Describer:
    def __init__(self, api: Api, items: dict[str, Item | None], released: Iterable[str]) -> None:
        self.api = api
        # A type goes by its shortest released path, which stays when the type moves or gets another name.
        self.names: dict[tuple[str, int], str] = {}
        for path in sorted(released, key=lambda path: (len(path), path)):
            if item := items.get(path):
                crate, target = self.unalias(item)
                self.names.setdefault((crate, target["id"]), path)

    def unalias(self, item: Item) -> Item:
        """Follows an alias that only renames one of our types."""
        path = item[1]["inner"].get("type_alias", {}).get("type", {}).get("resolved_path")
        target = self.api.resolve(item[0], path["id"]) if path else None
        if not path or not target:
            return item
        arguments = (path["args"] or {}).get("angle_bracketed", {}).get("args", [])
        is_rename = all("lifetime" in it or "generic" in it.get("type", {}) for it in arguments)
        return self.unalias(target) if is_rename else item

    def describe(self, item: Item | None, owner: Item | None) -> Signature:
        if not item:
            return Signature("foreign")
        crate, found = self.unalias(item)
        ((kind, inner),) = found["inner"].items()
        own = (crate, found) if kind in ("struct", "enum") or not owner else self.unalias(owner)
        writer = Writer(self, crate, "Self" if "trait" in own[1]["inner"] else self.name(own))
        if kind == "function":
            return Signature(writer.function(inner), frozenset(["const"] if inner["header"]["is_const"] else []))
        if kind == "struct_field":
            return Signature(writer.type(inner))
        if kind in ("constant", "assoc_const", "static", "type_alias"):
            return Signature(f"{kind} {writer.type(inner['type'])}")
        if kind in ("struct", "enum", "variant", "trait"):
            generics = writer.generics(inner["generics"]) if "generics" in inner else ""
            bounds = f": {writer.bounds(inner['bounds'])}" if inner.get("bounds") else ""
            shape = self.shape(crate, found)
            return Signature(f"{kind}{generics}{bounds} {shape}", writer.traits(inner.get("impls", [])) | form(inner, shape))
        return Signature(kind)

    def name(self, item: Item) -> str:
        crate, target = self.unalias(item)
        return self.names.get((crate, target["id"]), f"{crate}::?")

    def shape(self, crate: str, item: Json) -> str:
        """All that a literal, a `match` or an implementation must name, even if it is hidden."""
        ((kind, inner),) = item["inner"].items()
        index = self.api.crates[crate]["index"]
        if "non_exhaustive" in item["attrs"]:
            return OPEN
        if kind == "trait":
            members = [index[str(key)] for key in inner["items"]]
            keys = [it["id"] for it in members if not has_default(it["inner"])]
        elif kind == "enum":
            keys = inner["variants"]
        elif isinstance(inner["kind"], str):
            keys = []
        else:
            (fields,) = inner["kind"].values()
            keys = fields if isinstance(fields, list) else fields["fields"] + [None] * fields["has_stripped_fields"]
        return OPEN if None in keys else "{" + ", ".join(sorted(index[str(key)]["name"] for key in keys)) + "}"


def form(inner: Json, shape: str) -> set[str]:
    """The ways in which a caller can write a type, a variant or a trait."""
    words = {"dyn"} if inner.get("is_dyn_compatible") else set()
    if "generics" in inner:
        words.add(f"'{sum('lifetime' in it['kind'] for it in inner['generics']['params'])}")
    if shape != OPEN and (kind := inner.get("kind")):
        words |= {"unit"} if isinstance(kind, str) else {"tuple"} & kind.keys()
    return words


def has_default(member: Json) -> bool:
    ((kind, inner),) = member.items()
    return bool(inner[{"function": "has_body", "assoc_const": "value", "assoc_type": "type"}[kind]])


class Writer:
    """Writes the types of one item. Of lifetimes, it keeps only `'static`."""

    def __init__(self, describer: Describer, crate: str, own_name: str) -> None:
        self.describer, self.crate, self.own_name = describer, crate, own_name

    def types(self, types: Iterable[Json]) -> str:
        return ", ".join(map(self.type, types))

    def type(self, node: Json) -> str:
        ((kind, inner),) = node.items()
        match kind:
            case "resolved_path":
                return self.path(inner)
            case "generic" | "primitive":
                return self.own_name if inner == "Self" else str(inner)
            case "tuple":
                return f"({self.types(inner)})"
            case "slice":
                return f"[{self.type(inner)}]"
            case "array":
                return f"[{self.type(inner['type'])}; {inner['len']}]"
            case "borrowed_ref" | "raw_pointer":
                mark = "*" if kind == "raw_pointer" else "&'static " if inner["lifetime"] == "'static" else "&"
                return mark + ("mut " if inner["is_mutable"] else "") + self.type(inner["type"])
            case "dyn_trait":
                return "dyn " + " + ".join(sorted(self.path(it["trait"]) for it in inner["traits"]))
            case "impl_trait":
                return f"impl {self.bounds(inner)}"
            case "function_pointer":
                return f"fn{self.call(inner['sig'])}"
            case "qualified_path":
                return f"{self.type(inner['self_type'])}::{inner['name']}"
        raise ValueError(f"adapt this script to the type {node}")

    def path(self, path: Json) -> str:
        api = self.describer.api
        if not (item := api.resolve(self.crate, path["id"])):
            words = api.crates[self.crate]["paths"].get(str(path["id"]), {"path": path["path"].split("::")})["path"]
            # The modules in between are often private, and change with a dependency's version.
            name = words[-1] if words[0] in ("core", "alloc") else f"{words[0]}::{words[-1]}"
            return name + self.arguments(path["args"])
        crate, target = self.describer.unalias(item)
        alias = target["inner"].get("type_alias")
        if alias and all("lifetime" in it["kind"] for it in alias["generics"]["params"]):
            return Writer(self.describer, crate, self.own_name).type(alias["type"])
        return self.describer.name(item) + self.arguments(path["args"])

    def arguments(self, arguments: Any) -> str:
        if not arguments:
            return ""
        if call := arguments.get("parenthesized"):
            return f"({self.types(call['inputs'])})" + (f" -> {self.type(call['output'])}" if call["output"] else "")
        inner = arguments["angle_bracketed"]
        words = [self.type(it["type"]) if "type" in it else it["const"]["expr"] for it in inner["args"] if "lifetime" not in it]
        for constraint in inner["constraints"]:
            ((kind, value),) = constraint["binding"].items()
            words.append(f"{constraint['name']} = {self.type(value['type']) if kind == 'equality' else self.bounds(value)}")
        return f"<{', '.join(words)}>" if words else ""

    def bounds(self, bounds: list[Json]) -> str:
        traits = [it["trait_bound"] for it in bounds if "trait_bound" in it]
        words = ["?" * (it["modifier"] == "maybe") + self.path(it["trait"]) for it in traits]
        return " + ".join(sorted(words) + ["'static"] * ({"outlives": "'static"} in bounds))

    def generics(self, generics: Json) -> str:
        bounds: dict[str, list[Json]] = {}
        for parameter in generics["params"]:
            kind = parameter["kind"]
            if "lifetime" not in kind and not kind.get("type", {}).get("is_synthetic"):
                bounds[parameter["name"]] = list(kind.get("type", {}).get("bounds", []))
        for predicate in filter(None, (it.get("bound_predicate") for it in generics["where_predicates"])):
            bounds.setdefault(self.type(predicate["type"]), []).extend(predicate["bounds"])
        words = [f"{name}: {self.bounds(its)}" if its else name for name, its in bounds.items()]
        return f"<{', '.join(words)}>" if words else ""

    def call(self, signature: Json) -> str:
        output = f" -> {self.type(signature['output'])}" if signature["output"] else ""
        return f"({self.types(it for _, it in signature['inputs'])}){output}"

    def function(self, function: Json) -> str:
        header = "async " * function["header"]["is_async"] + "unsafe " * function["header"]["is_unsafe"]
        return f"{header}fn{self.generics(function['generics'])}{self.call(function['sig'])}"

    def traits(self, keys: list[int]) -> frozenset[str]:
        index = self.describer.api.crates[self.crate]["index"]
        names = set()
        for block in (index[str(key)]["inner"]["impl"] for key in keys):
            if block["trait"] and not block["blanket_impl"] and not block["is_negative"]:
                name, subject = self.path(block["trait"]), self.type(block["for"])
                if name in ("Send", "Sync") or not (block["is_synthetic"] or name == "StructuralPartialEq" or "::?" in name + subject):
                    name = name if subject.startswith(self.own_name) else f"{name} for {subject}"
                    members = [index[str(key)] for key in block["items"]]
                    types = {it["name"]: it["inner"]["assoc_type"]["type"] for it in members if "assoc_type" in it["inner"]}
                    names |= {name, *(f"{name}::{key} = {self.type(value)}" for key, value in types.items())}
        return frozenset(names)
