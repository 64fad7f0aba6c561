"""An imitation of a Kafka broker's SASL_SSL listener, in front of noida-db, which has none.

It terminates TLS and checks PLAIN or SCRAM-SHA-512. Then it passes requests on, and puts its own
address into the answers that name a broker. It has no ACLs and no re-authentication.
"""

import base64
import contextlib
import hashlib
import hmac
import os
import socket
import socketserver
import ssl
import struct
import threading

HOST = "127.0.0.1"

PRODUCE, METADATA, OFFSET_COMMIT, FIND_COORDINATOR = 0, 3, 8, 10
SASL_HANDSHAKE, API_VERSIONS, END_TXN, SASL_AUTHENTICATE = 17, 18, 26, 36
UNSUPPORTED_SASL_MECHANISM, SASL_AUTHENTICATION_FAILED = 33, 58

# Versions 0 and 1 of both SASL requests have no tagged fields.
SASL_VERSIONS = (0, 1)
SCRAM_ITERATIONS = 4096


class Refused(Exception):
    """The client's credentials are wrong."""


def plain(username, password):
    """RFC 4616. Like `scram`, it is sent the client's messages and yields the answers."""
    _, *account = (yield).decode().split("\0")
    if account != [username, password]:
        raise Refused
    return b""


def scram(username, password):
    """RFC 5802 with SHA-512."""
    client_first = (yield).decode().removeprefix("n,,")
    fields = dict(field.split("=", 1) for field in client_first.split(","))
    salt, nonce = os.urandom(16), fields["r"] + os.urandom(16).hex()
    server_first = f"r={nonce},s={base64.b64encode(salt).decode()},i={SCRAM_ITERATIONS}"
    client_final, _, proof = (yield server_first.encode()).decode().partition(",p=")

    transcript = f"{client_first},{server_first},{client_final}".encode()
    salted = hashlib.pbkdf2_hmac("sha512", password.encode(), salt, SCRAM_ITERATIONS)
    client_key = hmac.digest(salted, b"Client Key", "sha512")
    signature = hmac.digest(hashlib.sha512(client_key).digest(), transcript, "sha512")
    expected = bytes(a ^ b for a, b in zip(client_key, signature, strict=True))
    given = (fields["n"], client_final, base64.b64decode(proof))
    if given != (username, f"c=biws,r={nonce}", expected):
        raise Refused
    server_key = hmac.digest(salted, b"Server Key", "sha512")
    return b"v=" + base64.b64encode(hmac.digest(server_key, transcript, "sha512"))


MECHANISMS = {"PLAIN": plain, "SCRAM-SHA-512": scram}


class Front(socketserver.ThreadingTCPServer):
    """Serves in the background until `server_close`."""

    daemon_threads = True
    request_queue_size = 64

    def __init__(self, broker_port, cert, key, account):
        self.broker_port = broker_port
        self.account = account
        self.tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        self.tls.load_cert_chain(cert, key)
        # The mechanism and the API key of each kind of request that was passed on after a login.
        self.passed = set()
        super().__init__((HOST, 0), Connection)
        self.port = self.server_address[1]
        threading.Thread(target=self.serve_forever, daemon=True).start()

    def server_close(self):
        self.shutdown()
        super().server_close()


class Connection(socketserver.BaseRequestHandler):
    """Answers one request at a time, as Kafka does. So it cannot serve `acks=0`."""

    def handle(self):
        front = self.server
        with (
            contextlib.suppress(OSError, EOFError, Refused),
            front.tls.wrap_socket(self.request, server_side=True) as self.client,
            socket.create_connection((HOST, front.broker_port)) as self.broker,
        ):
            mechanism = self.log_in()
            while True:
                request = receive(self.client)
                front.passed.add((mechanism, int.from_bytes(request[:2])))
                self.pass_on(request)

    def log_in(self):
        """Returns the mechanism once the client has proved its password."""
        _, correlation, body = self.expect(SASL_HANDSHAKE)
        mechanism = body[2:].decode()
        error = 0 if mechanism in MECHANISMS else UNSUPPORTED_SASL_MECHANISM
        offered = b"".join(map(string, MECHANISMS))
        send(self.client, struct.pack(">ihi", correlation, error, len(MECHANISMS)) + offered)
        if error:
            raise Refused

        exchange = MECHANISMS[mechanism](*self.server.account)
        next(exchange)
        while True:
            version, correlation, body = self.expect(SASL_AUTHENTICATE)
            try:
                self.answer_login(version, correlation, exchange.send(body[4:]))
            except StopIteration as success:
                self.answer_login(version, correlation, success.value)
                return mechanism
            except Refused:
                self.answer_login(version, correlation, b"", SASL_AUTHENTICATION_FAILED)
                raise

    def answer_login(self, version, correlation, token, error=0):
        text = "Authentication failed: Invalid username or password" if error else ""
        session_lifetime = bytes(8 if version else 0)
        head = struct.pack(">ih", correlation, error) + string(text)
        send(self.client, head + len(token).to_bytes(4) + token + session_lifetime)

    def expect(self, wanted):
        """Before the login, any other request but ApiVersions ends the connection."""
        while True:
            request = receive(self.client)
            api, version, correlation, client_id_bytes = struct.unpack_from(">hhih", request)
            if api == wanted:
                return version, correlation, request[10 + max(client_id_bytes, 0) :]
            if api != API_VERSIONS:
                raise Refused
            self.pass_on(request)

    def pass_on(self, request):
        api, version = struct.unpack_from(">hh", request)
        send(self.broker, request)
        answer = receive(self.broker)
        if api == API_VERSIONS:
            answer = with_sasl(answer, version)
        elif api in (METADATA, FIND_COORDINATOR):
            # In every version of both, a broker's port follows its host.
            behind, own = self.server.broker_port, self.server.port
            answer = answer.replace(*(HOST.encode() + port.to_bytes(4) for port in (behind, own)))
        send(self.client, answer)


def with_sasl(answer, version):
    """Adds the SASL requests to an answer to ApiVersions."""
    head, body = answer[:6], answer[6:]
    if any(head[4:]):
        # An error: the client asks again with a lower version.
        return answer
    # From version 3, the count is a varint of one more, and each entry ends with an empty tag list.
    width, bias, tags = (1, 1, b"\0") if version >= 3 else (4, 0, b"")
    count, size = int.from_bytes(body[:width]) - bias, 6 + len(tags)
    assert count < 125, "the count must fit a varint of one byte"
    end = width + count * size
    entries = {
        int.from_bytes(body[at : at + 2]): body[at : at + size] for at in range(width, end, size)
    }
    for api in SASL_HANDSHAKE, SASL_AUTHENTICATE:
        entries[api] = struct.pack(">hhh", api, *SASL_VERSIONS) + tags
    return head + (len(entries) + bias).to_bytes(width) + b"".join(entries.values()) + body[end:]


def string(text):
    return len(text.encode()).to_bytes(2) + text.encode()


def send(peer, frame):
    peer.sendall(len(frame).to_bytes(4) + frame)


def receive(peer):
    return read(peer, int.from_bytes(read(peer, 4)))


def read(peer, size):
    data = bytearray()
    while len(data) < size:
        if not (part := peer.recv(size - len(data))):
            raise EOFError
        data += part
    return bytes(data)
