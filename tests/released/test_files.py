"""Files whose chunks pass between nodes of two releases."""

from actions import add_file, downloaded_hash
from mixed import FromNew, FromOld


class Files:
    def test_chunks_come_from_the_original_and_from_a_cache_of_the_other_release(self):
        sha256 = add_file(self.here.regional)
        self.assert_becomes(self.there, lambda it: downloaded_hash(it, sha256), sha256)
        self.here.regional.stop()
        self.assertEqual(self.here.unit.metric("verge_files_fetched_bytes_total"), 0)
        self.assert_becomes([self.here.unit], lambda it: downloaded_hash(it, sha256), sha256)
        self.there.regional.ctl("files", "delete", sha256)
        self.assert_becomes(self.running(), lambda it: it.items("files"), [])


class FilesFromOld(Files, FromOld):
    pass


class FilesFromNew(Files, FromNew):
    pass
