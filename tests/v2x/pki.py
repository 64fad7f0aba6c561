"""Certificates and signed data of IEEE 1609.2, by asn1tools with v2xflexstack's ASN.1, and python-ecdsa.

v2xflexstack's own signer leaves the hash of the certificate out, against IEEE 1609.2, 5.3.1.
"""

import hashlib

import asn1tools
import ecdsa
from flexstack.security.security_asn1 import SECURITY_ASN1_DESCRIPTIONS
from messages import ITS_EPOCH_MS, coordinates, now_ms

ASN = asn1tools.compile_string(SECURITY_ASN1_DESCRIPTIONS, "oer")
CAM, DENM, MAPEM, IVIM = 36, 37, 138, 139
CURVES = {
    "NistP256": ecdsa.NIST256p,
    "NistP384": ecdsa.NIST384p,
    "BrainpoolP256r1": ecdsa.BRAINPOOLP256r1,
    "BrainpoolP384r1": ecdsa.BRAINPOOLP384r1,
}
HOUR_MS = 3_600_000


def issues(*applications):
    """The field of an authority; for all applications, if none is named."""
    subjects = ("explicit", list(applications)) if applications else ("all", None)
    return {
        "certIssuePermissions": [
            {"subjectPermissions": subjects, "eeType": (b"\x80", 8)}
        ]
    }


class Holder:
    """A key with its certificate, which is valid for two hours."""

    def __init__(self, issuer=None, curve="NistP256", age_ms=HOUR_MS, **fields):
        self.curve, self.key = curve, ecdsa.SigningKey.generate(CURVES[curve])
        self.algorithm = "sha384" if "384" in curve else "sha256"
        point = self.key.verifying_key.to_string("compressed")
        key = f"ecdsa{curve}", (f"compressed-y-{point[0] - 2}", point[1:])
        start = (now_ms() - age_ms - ITS_EPOCH_MS) // 1000
        body = {
            "id": ("none", None),
            "cracaId": bytes(3),
            "crlSeries": 0,
            "validityPeriod": {"start": start, "duration": ("hours", 2)},
            "appPermissions": [{"psid": it} for it in (CAM, DENM, MAPEM, IVIM)],
            "verifyKeyIndicator": ("verificationKey", key),
        } | fields
        self.encoded = b""
        self.certificate = {
            "version": 3,
            "type": "explicit",
            "issuer": (f"{issuer.algorithm}AndDigest", issuer.id)
            if issuer
            else ("self", self.algorithm),
            "toBeSigned": body,
            "signature": (issuer or self).signature(
                ASN.encode("ToBeSignedCertificate", body)
            ),
        }
        self.encoded = ASN.encode("Certificate", self.certificate)
        self.id = self.hash(self.encoded)[-8:]

    def hash(self, data):
        return hashlib.new(self.algorithm, data).digest()

    def signature(self, data):
        both = self.key.sign_digest(
            self.hash(self.hash(data) + self.hash(self.encoded))
        )
        half = len(both) // 2
        return f"ecdsa{self.curve}Signature", {
            "rSig": ("x-only", both[:half]),
            "sSig": both[half:],
        }

    def uncompressed(self):
        """Sends its key with both coordinates from now on. Signatures cover the compressed form."""
        both = self.key.verifying_key.to_string()
        point = "uncompressedP256", {"x": both[:32], "y": both[32:]}
        self.certificate["toBeSigned"]["verifyKeyIndicator"] = (
            "verificationKey",
            (f"ecdsa{self.curve}", point),
        )
        return self

    def sign(self, message, application, by_digest=False, age_ms=0, at=None):
        """A secured packet of GeoNetworking."""
        inner = message if isinstance(message, bytes) else message.geonetworking()[4:]
        data = {
            "protocolVersion": 3,
            "content": ("unsecuredData", inner),
        }
        header = {
            "psid": application,
            "generationTime": (now_ms() - age_ms - ITS_EPOCH_MS) * 1000,
        }
        if at:
            header["generationLocation"] = coordinates(at) | {"elevation": 0}
        body = {"payload": {"data": data}, "headerInfo": header}
        signed = {
            "hashId": self.algorithm,
            "tbsData": body,
            "signer": ("digest", self.id)
            if by_digest
            else ("certificate", [self.certificate]),
            "signature": self.signature(ASN.encode("ToBeSignedData", body)),
        }
        secured = {"protocolVersion": 3, "content": ("signedData", signed)}
        return bytes([0x12, 0, 5, 1]) + ASN.encode("Ieee1609Dot2Data", secured)
