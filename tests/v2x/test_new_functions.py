"""The projects of `verge fn new`, built by their real compilers."""

import json
import subprocess
from pathlib import Path

from harness import Site
from messages import Denm, road

FIELDS = """import * as verge from "./verge";
export function verge_call(): i32 {
  const it = verge.v2x();
  if (!it) throw new Error("no V2X message: ü");
  trace("DENM", 4, it.stationType, it.originatingStationId, it.sequenceNumber, it.termination);
  return Math.random() < 1 && Date.now() > 0 ? 0 : 1;
}"""


class NewFunctions(Site):
    def create(self, language):
        self.run_program("verge", "fn", "new", "my-count", "--language", language)

    def calls(self, *options):
        built = subprocess.run(
            ["make"],
            cwd=self.dir / "my-count",
            capture_output=True,
            text=True,
            check=False,
        )
        self.assertEqual(built.returncode, 0, built.stdout + built.stderr)
        done = self.run_program(
            "verge", "fn", "test", "my-count/my-count.wasm", *options, check=False
        )
        self.assertTrue(done.stdout, done.stderr)
        return [json.loads(line) for line in done.stdout.splitlines()]

    def counts(self, language):
        self.create(language)
        calls = self.calls("--payload=a", "--payload=b")
        self.assertEqual([call["outputs"][0]["payload"] for call in calls], ["1", "2"])
        self.assertEqual(calls[1]["logs"], ["counted a message"])

    def test_c(self):
        self.counts("c")
        self.assertIn(
            "not empty",
            self.run_program("verge", "fn", "new", "my-count", check=False).stderr,
        )

    def test_rust(self):
        where = ["rustc", "--print", "target-libdir", "--target", "wasm32-wasip1"]
        if not Path(subprocess.check_output(where, text=True).strip()).exists():
            self.skipTest("needs `rustup target add wasm32-wasip1`")
        self.counts("rust")

    def test_assemblyscript(self):
        self.counts("assemblyscript")
        (self.dir / "my-count/assembly/index.ts").write_text(FIELDS, encoding="utf-8")
        denm = Denm(road(0), origin=9, termination="negation").uper()
        other, read = self.calls("--payload=other", f"--payload-hex={denm.hex()}")
        self.assertRegex(other["error"], r"index.ts:4:.*no V2X message: ü")
        self.assertEqual(
            (read["logs"], read["error"]), (["DENM 5.0 9.0 7.0 1.0"], None)
        )
