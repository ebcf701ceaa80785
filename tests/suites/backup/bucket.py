"""One bucket in memory, with as much of S3, Google's XML API and Azure Blob Storage as a backup uses."""

import base64
import hashlib
import hmac
import re
import threading
import uuid
from dataclasses import dataclass
from email.message import Message
from urllib.parse import parse_qsl, quote, unquote, urlsplit
from xml.etree import ElementTree
from xml.sax.saxutils import escape

NAME = "backups"
MODIFIED = "Thu, 01 Jan 2026 00:00:00 GMT"
# Small, so that listings need continuation tokens.
PAGE_SIZE = 5
MIN_PART_BYTES = 5 << 20
SIGNATURE = re.compile(r"AWS4-HMAC-SHA256 Credential=([^/]+)/([^,]+), ?SignedHeaders=([^,]+), ?Signature=(\w+)")


@dataclass
class Request:
    method: str
    path: str
    query: dict
    headers: Message
    key: str
    # The SHA-256 of the body.
    digest: bytes
    # Its target is an absolute URL, as only a proxy gets it.
    is_proxied: bool
    status: int = 0

    @property
    def is_part(self):
        return "partNumber" in self.query

    @property
    def creates_object(self):
        return "uploads" in self.query or (self.method == "PUT" and not self.is_part)

    @property
    def key_id(self):
        signature = SIGNATURE.fullmatch(self.headers.get("authorization", ""))
        return signature and signature[1]

    def has_valid_signature(self):
        """Signature Version 4. The secret of the key NAME-id is NAME-secret."""
        if not self.key_id:
            return False
        key_id, scope, names, signature = SIGNATURE.fullmatch(self.headers["authorization"]).groups()
        query = "&".join(f"{quote(name, safe='')}={quote(value, safe='')}" for name, value in sorted(self.query.items()))
        headers = "".join(f"{name}:{self.headers[name]}\n" for name in names.split(";"))
        canonical = f"{self.method}\n{quote(unquote(self.path))}\n{query}\n{headers}\n{names}\n{self.digest.hex()}"
        text = f"AWS4-HMAC-SHA256\n{self.headers['x-amz-date']}\n{scope}\n{hashlib.sha256(canonical.encode()).hexdigest()}"
        key = f"AWS4{key_id.removesuffix('-id')}-secret".encode()
        for part in [*scope.split("/"), text]:
            key = hmac.digest(key, part.encode(), "sha256")
        return key.hex() == signature


def elements(**fields):
    return "".join(f"<{name}>{escape(str(value))}</{name}>" for name, value in fields.items())


def xml(root, content, status=200):
    return status, {"content-type": "application/xml"}, f"<{root}>{content}</{root}>".encode()


def error(status, code, message="", **details):
    return xml("Error", elements(Code=code, Message=message, **details), status)


def etag(content):
    return f'"{hashlib.sha256(content[:4096]).hexdigest()[:32]}"'


class Bucket:
    def __init__(self, box, scheme="s3"):
        self.scheme = scheme
        self.objects, self.uploads, self.requests = {}, {}, []
        # Sees each request first. It may block, or return a response instead of the bucket's.
        self.intercept = lambda _request: None
        self.lock = threading.Lock()
        self.endpoint = box.serve(self.respond).url

    def url(self, parameters="", prefix="prod"):
        account = "&account=account" if self.scheme == "az" else ""
        return f"{self.scheme}://{NAME}/{prefix}?endpoint={self.endpoint}{account}{parameters}"

    def snapshots(self):
        with self.lock:
            return sorted(key for key in self.objects if "/snapshot-" in key)

    def has_revision(self, revision):
        with self.lock:
            return any(int(name[1]) >= revision for key in self.objects if (name := re.search(r"/log-.*-r(\d+)-t", key)))

    def respond(self, method, target, headers, body):
        url = urlsplit(target)
        path = unquote(url.path).removeprefix("/")
        bucket, _, key = (NAME, "", path) if headers["host"].startswith(f"{NAME}.") else path.partition("/")
        query = dict(parse_qsl(url.query, keep_blank_values=True))
        request = Request(method, url.path, query, headers, key, hashlib.sha256(body).digest(), bool(url.netloc))
        self.requests.append(request)
        response = self.intercept(request) or self.reject(request, bucket)
        if not response:
            with self.lock:
                response = self.multipart(request, body) if {"uploads", "uploadId"} & set(query) else self.simple(request, body)
        request.status = response[0]
        return response

    def reject(self, request, bucket):
        if bucket != NAME:
            return error(404, "NoSuchBucket")
        if self.scheme == "s3" and not request.has_valid_signature():
            return error(403, "SignatureDoesNotMatch")
        if request.method in ("PUT", "POST") and request.headers["content-length"] is None:
            return error(411, "MissingContentLength")
        if not request.headers["authorization"]:
            return error(401, "AuthenticationRequired")
        if request.headers["x-amz-checksum-sha256"] not in (None, base64.b64encode(request.digest).decode()):
            return error(400, "BadDigest")
        return None

    def simple(self, request, body):
        if not request.key:
            return self.list(request.query)
        if request.method == "PUT":
            self.objects[request.key] = body
            return 200, {"etag": etag(body)}, b""
        if request.key not in self.objects:
            return error(404, "NoSuchKey")
        if request.method == "DELETE":
            del self.objects[request.key]
            return 204, {}, b""
        content = self.objects[request.key]
        headers = {"etag": etag(content), "last-modified": MODIFIED}
        if wanted := re.fullmatch(r"bytes=(\d+)-(\d+)", request.headers.get("range", "")):
            first, last = int(wanted[1]), min(int(wanted[2]), len(content) - 1)
            return 206, headers | {"content-range": f"bytes {first}-{last}/{len(content)}"}, content[first : last + 1]
        return 200, headers, content

    def multipart(self, request, body):
        if "uploads" in request.query:
            upload = uuid.uuid4().hex
            self.uploads[upload] = {}
            return xml("InitiateMultipartUploadResult", elements(UploadId=upload))
        upload = request.query["uploadId"]
        if upload not in self.uploads:
            return error(404, "NoSuchUpload")
        if request.is_part:
            checksum = request.headers["x-amz-checksum-sha256"]
            self.uploads[upload][request.query["partNumber"]] = (body, checksum)
            return 200, {"etag": etag(body)} | ({"x-amz-checksum-sha256": checksum} if checksum else {}), b""
        stored = self.uploads.pop(upload)
        if request.method == "DELETE":
            return 204, {}, b""
        parts = []
        for part in ElementTree.fromstring(body):
            content, checksum = stored[part.findtext("PartNumber")]
            if (part.findtext("ETag"), part.findtext("ChecksumSHA256")) != (etag(content), checksum):
                return error(400, "InvalidPart")
            parts.append(content)
        if any(len(part) < MIN_PART_BYTES for part in parts[:-1]):
            return error(400, "EntityTooSmall")
        self.objects[request.key] = b"".join(parts)
        return xml("CompleteMultipartUploadResult", elements(ETag=etag(parts[0])))

    def list(self, query):
        prefix = query.get("prefix", "")
        names = {key for key in self.objects if key.startswith(prefix) and key >= query.get("startFrom", "")}
        if "delimiter" in query:
            names = {prefix + "".join(name[len(prefix) :].partition("/")[:2]) for name in names}
        after = query.get("continuation-token") or query.get("marker") or query.get("start-after", "")
        names = sorted(name for name in names if name > after)
        page = "".join(self.entry(name, "delimiter" in query and name != prefix and name.endswith("/")) for name in names[:PAGE_SIZE])
        token = names[PAGE_SIZE - 1] if len(names) > PAGE_SIZE else None
        if self.scheme == "az":
            return xml("EnumerationResults", f"{elements(Prefix=prefix)}<Blobs>{page}</Blobs>{elements(NextMarker=token or '')}")
        return xml("ListBucketResult", page + (elements(IsTruncated="true", NextContinuationToken=token) if token else ""))

    def entry(self, name, is_directory):
        size = len(self.objects.get(name, b""))
        if self.scheme != "az":
            if is_directory:
                return f"<CommonPrefixes>{elements(Prefix=name)}</CommonPrefixes>"
            return f"<Contents>{elements(Key=name, Size=size, LastModified='2026-01-01T00:00:00Z')}</Contents>"
        if is_directory:
            return f"<BlobPrefix>{elements(Name=name)}</BlobPrefix>"
        properties = elements(**{"Last-Modified": MODIFIED, "Content-Length": size, "Content-Type": "application/octet-stream"})
        return f"<Blob>{elements(Name=name)}<Properties>{properties}</Properties></Blob>"
