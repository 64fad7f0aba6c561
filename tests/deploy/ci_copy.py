#!/usr/bin/env python3
"""The copy in which CI builds has a checkout's content, and keeps the times of unchanged files."""

import subprocess
import tempfile
import unittest
from pathlib import Path

SCRIPT = Path(__file__).resolve().parents[2] / ".ci/update-copy.sh"


def git(folder, *arguments):
    author = ["-c", "user.name=test", "-c", "user.email=test@example.com", "-c", "commit.gpgsign=false"]
    return subprocess.check_output(["git", "-C", folder, *author, *arguments], text=True)


def files(folder):
    return {file.name: file.read_text() for file in folder.iterdir() if file.is_file()}


class Copy(unittest.TestCase):
    def setUp(self):
        work = Path(self.enterContext(tempfile.TemporaryDirectory()))
        self.first, self.clone, self.copy = (work / name for name in ("first", "a clone", "copy"))
        git(work, "init", "--quiet", self.first)
        for name in ("kept", "edited", "deleted"):
            (self.first / name).write_text("old")
        git(self.first, "add", ".")
        git(self.first, "commit", "--message=first")
        self.update(self.first)
        git(work, "clone", "--quiet", self.first, self.clone)

    def update(self, checkout):
        subprocess.run([SCRIPT, checkout, self.copy], check=True)
        self.assertEqual(files(self.copy), files(checkout))
        self.assertEqual(git(self.copy, "rev-parse", "HEAD"), git(checkout, "rev-parse", "HEAD"))

    def time_of(self, name):
        return (self.copy / name).stat().st_mtime_ns

    def test_only_changed_files_get_a_new_time_also_when_a_change_is_undone(self):
        (self.clone / "edited").write_text("new")
        git(self.clone, "commit", "--all", "--message=second")
        (self.clone / "deleted").rename(self.clone / "untracked")
        for checkout in (self.clone, self.first):
            kept, edited = self.time_of("kept"), self.time_of("edited")
            self.update(checkout)
            self.assertEqual(self.time_of("kept"), kept)
            self.assertGreater(self.time_of("edited"), edited)

    def test_what_a_run_changed_in_the_copy_is_undone(self):
        (self.copy / "edited").write_text("by a test")
        (self.copy / "deleted").rename(self.copy / "stray")
        self.update(self.clone)

    def test_another_checkout_is_not_overwritten(self):
        (self.clone / "work").write_text("unsaved")
        result = subprocess.run([SCRIPT, self.first, self.clone], capture_output=True, check=False)
        self.assertEqual((result.returncode, files(self.clone)["work"]), (2, "unsaved"))


if __name__ == "__main__":
    unittest.main()
