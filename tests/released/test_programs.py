"""The old programs are those of the release."""

import os

from harness import Site
from mixed import OLD, PROGRAMS


class Programs(Site):
    def test_the_old_programs_name_the_released_commit_without_changes(self):
        commit = os.environ["RELEASED_COMMIT"][:7]
        for name in "verge", "verge-cloud":
            version = self.run_program(PROGRAMS[OLD] / name, "--version").stdout
            self.assertRegex(version, rf"\(commit {commit}[0-9a-f]*,")
