"""A minimal S3 server on loopback for test-offsite: `mock-s3.py DIR`. It writes its port to DIR/port.

As with SSE-KMS, an ETag is not the MD5 of the object. Files in DIR inject faults:

    stall          every request hangs
    stall-backups  uploads of backup files hang
    drop-backups   uploads of backup files are read, and their connections are then closed without a response
"""

import base64
import hashlib
import sys
import time
import uuid
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from urllib.parse import parse_qsl, unquote, urlsplit

control = Path(sys.argv[1])
objects, parts = {}, {}


def hang_while(fault):
    while (control / fault).exists():
        time.sleep(0.1)


def list_objects(prefix, delimiter):
    entries = set()
    for key, data in list(objects.items()):
        if not key.startswith(prefix):
            continue
        name, slash, _ = key[len(prefix) :].partition("/")
        if delimiter and slash:
            entries.add(f"<CommonPrefixes><Prefix>{prefix}{name}/</Prefix></CommonPrefixes>")
        else:
            entries.add(
                f"<Contents><Key>{key}</Key><Size>{len(data)}</Size><ETag>{uuid.uuid4().hex}</ETag>"
                "<LastModified>2026-01-01T00:00:00Z</LastModified></Contents>"
            )
    return f"<ListBucketResult><IsTruncated>false</IsTruncated>{''.join(sorted(entries))}</ListBucketResult>"


class Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def respond(self, status, body=b""):
        body = body.encode() if isinstance(body, str) else body
        self.send_response(status)
        self.send_header("Content-Length", str(len(body)))
        self.send_header("ETag", f'"{uuid.uuid4().hex}"')
        self.send_header("Last-Modified", "Thu, 01 Jan 2026 00:00:00 GMT")
        self.end_headers()
        if self.command != "HEAD":
            self.wfile.write(body)

    def serve(self):
        url = urlsplit(self.path)
        key = unquote(url.path)[1:].partition("/")[2]
        query = dict(parse_qsl(url.query, keep_blank_values=True))
        body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        hang_while("stall")
        if self.command == "PUT":
            self.put(key, query, body)
        elif "uploads" in query:
            parts[key] = {}
            self.respond(200, "<InitiateMultipartUploadResult><UploadId>1</UploadId></InitiateMultipartUploadResult>")
        elif self.command == "POST":
            objects[key] = b"".join(data for _, data in sorted(parts.pop(key).items()))
            self.respond(200, "<CompleteMultipartUploadResult><ETag>1</ETag></CompleteMultipartUploadResult>")
        elif self.command == "DELETE":
            objects.pop(key, None)
            self.respond(204)
        elif not key:
            self.respond(200, list_objects(query.get("prefix", ""), query.get("delimiter")))
        else:
            self.respond(200 if key in objects else 404, objects.get(key, b""))

    def put(self, key, query, body):
        if "/backup-" in key:
            hang_while("stall-backups")
            if (control / "drop-backups").exists():
                self.close_connection = True
                return
        # The script relies on this validation, so the header is mandatory here.
        if self.headers["Content-MD5"] != base64.b64encode(hashlib.md5(body).digest()).decode():
            self.respond(400, "<Error><Code>BadDigest</Code></Error>")
            return
        if "partNumber" in query:
            parts[key][int(query["partNumber"])] = body
        else:
            objects[key] = body
        self.respond(200)

    do_GET = do_HEAD = do_PUT = do_POST = do_DELETE = serve


server = ThreadingHTTPServer(("127.0.0.1", 0), Handler)
(control / "port").write_text(str(server.server_port))
server.serve_forever()
