"""Fills the placeholders of limits.md.in with the values of Rust constants.

`{NAME}` is the constant of that name, in whichever crate. If several differ in value, put folders
or the file before it until one is left: `{functions/queue/BYTES_MAX}`. `{NAME.0}` is a field of a
tuple or array. A `Duration` is shown as a time and a name with `BYTES` as a size; for other
constants, add the unit: `{NAME:bytes}`, `{NAME:secs}` or `{NAME:millis}`.
"""

import ast
import operator
import re
from collections import defaultdict
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path

SOURCE_DIRS = ("node", "mesh", "storage")
SKIPPED = {"tests", "examples", "benches", "bench", "guest"}
DEFINITION = re.compile(
    r"^ *(?:pub(?:\([^)]*\))? )?const ([A-Z0-9_]+): ([^=\n]+) =\s([^;]+);", re.MULTILINE
)
PLACEHOLDER = re.compile(r"\{((?:[\w-]+/)*[A-Z][A-Z0-9_]+)(?:\.(\d))?(?::(bytes|secs|millis))?\}")
OPERATORS: dict[type[ast.operator], Callable[[int, int], int]] = {
    ast.Add: operator.add,
    ast.Sub: operator.sub,
    ast.Mult: operator.mul,
    ast.Div: operator.floordiv,
    ast.LShift: operator.lshift,
}

# Each unit has its size, and the least count for which it is used: 60 s, but 5 min.
Units = tuple[tuple[str, int, int], ...]
SIZES: Units = (("GiB", 1 << 30, 1), ("MiB", 1 << 20, 1), ("KiB", 1 << 10, 1), ("bytes", 1, 0))
TIMES: Units = (
    ("days", 86_400_000, 2),
    ("h", 3_600_000, 1),
    ("min", 60_000, 3),
    ("s", 1_000, 1),
    ("ms", 1, 0),
)


def source_files(root: Path) -> list[Path]:
    return sorted(
        file
        for top in SOURCE_DIRS
        for file in (root / top).rglob("*.rs")
        if SKIPPED.isdisjoint(file.relative_to(root).with_suffix("").parts)
    )


@dataclass(frozen=True)
class Constant:
    file: Path
    type: str
    expression: str


class Constants:
    """The constants of the product's crates. Durations are in milliseconds."""

    def __init__(self, root: Path) -> None:
        self.by_name: dict[str, list[Constant]] = defaultdict(list)
        for file in source_files(root):
            module = file.relative_to(root).with_suffix("")
            for name, kind, expression in DEFINITION.findall(file.read_text(encoding="utf-8")):
                self.by_name[name].append(Constant(module, kind, expression))

    def find(self, path: str) -> Constant:
        *hints, name = path.split("/")
        named = self.by_name[name]
        found = [constant for constant in named if set(hints) <= set(constant.file.parts)]
        if len({constant.expression for constant in found}) != 1:
            files = ", ".join(f"{constant.file}.rs" for constant in named) or "no file"
            raise ValueError(f"{len(found)} constants fit; {name} is in {files}")
        return found[0]

    def value(self, constant: Constant, field: int | None = None) -> int:
        text = re.sub(r"if cfg!\(test\) \{.*\} else \{(.*)\}", r"\1", constant.expression)
        text = re.sub(r"\w+::", "", text).replace("..=", ",").replace(".saturating_mul", "*")
        node = ast.parse(f"({text})", mode="eval").body
        if field is not None and isinstance(node, ast.Tuple | ast.List):
            node = node.elts[field]
        return self.evaluate(node, constant.file)

    def evaluate(self, node: ast.expr, file: Path) -> int:
        match node:
            case ast.Constant(int(number)):
                return number
            case ast.BinOp(left, op, right) if type(op) in OPERATORS:
                return OPERATORS[type(op)](self.evaluate(left, file), self.evaluate(right, file))
            case ast.Call(ast.Name("from_secs"), [seconds]):
                return self.evaluate(seconds, file) * 1_000
            case ast.Call(ast.Name("from_millis"), [millis]):
                return self.evaluate(millis, file)
            case ast.Name(name):
                local = [constant for constant in self.by_name[name] if constant.file == file]
                return self.value(local[0] if local else self.find(name))
        raise ValueError(f"cannot evaluate {ast.unparse(node)} in {file}.rs")

    def show(self, path: str, field: str | None, unit: str | None) -> str:
        constant = self.find(path)
        value = self.value(constant, int(field) if field else None)
        if unit == "secs":
            return with_unit(value * 1_000, TIMES)
        if unit == "millis" or constant.type.endswith("Duration"):
            return with_unit(value, TIMES)
        if unit == "bytes" or "BYTES" in path:
            return with_unit(value, SIZES)
        return f"{value:,}"


def with_unit(value: int, units: Units) -> str:
    return next(
        f"{value // size:,} {name}"
        for name, size, least in units
        if value % size == 0 and value >= size * least
    )


def render(root: Path) -> str:
    """The template with its values. Exits with a line for each placeholder that has none."""
    template = Path(__file__).with_name("limits.md.in")
    constants = Constants(root)
    errors: list[str] = []

    def fill(placeholder: re.Match[str]) -> str:
        try:
            return constants.show(*placeholder.groups())
        except (ValueError, SyntaxError, IndexError) as error:
            errors.append(f"{template}: {placeholder[0]}: {error}")
            return ""

    text = PLACEHOLDER.sub(fill, template.read_text(encoding="utf-8"))
    if errors:
        raise SystemExit("\n".join(errors))
    return text
