#!/usr/bin/env python3
"""Copies the manual with every file that it links to, so that its links work where it is installed.

Usage: deploy/copy-manual.py OUT_DIR
"""

import re
import shutil
import subprocess
import sys
from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent
START = ("LICENSE", "README.md", "CHANGELOG.md", "SECURITY.md", "docs")
RELATIVE_LINK = re.compile(r"\]\(([^\s:#)]+)[#)]")


def files_at(path: Path) -> list[Path]:
    """Without what Git ignores in a directory, such as build results and generated keys."""
    if not path.is_dir():
        found = [path]
    elif (ROOT / ".git").exists():
        command = ["git", "ls-files", "-z", "--cached", "--others", "--exclude-standard"]
        names = subprocess.check_output(command, cwd=path, text=True)
        found = [path / name for name in names.split("\0")]
    else:
        found = list(path.rglob("*"))
    return [file for file in found if file.is_file()]


def main() -> None:
    if len(sys.argv) != 2:
        sys.exit(__doc__)
    seen = {ROOT / name for name in START}
    waiting = list(seen)
    while waiting:
        for file in files_at(waiting.pop()):
            copy = sys.argv[1] / file.relative_to(ROOT)
            copy.parent.mkdir(parents=True, exist_ok=True)
            shutil.copyfile(file, copy)
            if file.suffix == ".md":
                links = RELATIVE_LINK.findall(file.read_text(encoding="utf-8"))
                new = {(file.parent / link).resolve() for link in links} - seen
                seen |= new
                waiting.extend(path for path in new if ROOT in path.parents)


if __name__ == "__main__":
    main()
