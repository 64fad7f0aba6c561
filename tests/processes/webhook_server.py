"""Imitates an operator's HTTP service. It appends the rows that it takes to the file `rows`."""

import json
import sys
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer


class Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def do_POST(self):
        body = self.rfile.read(int(self.headers["content-length"]))
        row = json.loads(body)
        if not isinstance(row["n"], int):
            self.send_error(422)
        elif row["text"] == "refused":
            self.send_error(500)
        else:
            rows.write(body + b"\n")
            self.send_response_only(204)
            self.end_headers()


with open("rows", "ab", buffering=0) as rows:
    ThreadingHTTPServer(("127.0.0.1", int(sys.argv[1])), Handler).serve_forever()
