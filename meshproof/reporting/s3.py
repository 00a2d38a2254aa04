"""Upload a run folder to S3. Requires only `s3:PutObject`."""

import mimetypes
import re
from pathlib import Path

lazy import boto3
lazy from botocore.config import Config
lazy from botocore.exceptions import BotoCoreError, ClientError

from meshproof.concurrency import map_concurrently
from meshproof.kube.redaction import redact
from meshproof.logs import timed
from meshproof.reporting.errors import ReportError
from meshproof.reporting.integrity import ALLURE_PAGE, CHECKSUMS, SIGNATURE, verify_checksums
from meshproof.reporting.loader import load_run
from meshproof.storage.evidence import MEDIA_TYPES


def upload_run(folder: Path, url: str) -> str:
    """Upload an unmodified run to s3://BUCKET/PREFIX/RUN_ID/ and return that URL.

    SHA256SUMS is uploaded last, so its presence marks a complete copy.

    Raises:
        ReportError: the URL or the folder is invalid, or a request failed.
    """
    if not (match := re.fullmatch(r"s3://([\w.-]+)(/.*)?", url)):
        raise ReportError(redact(f"{url}: expected s3://BUCKET or s3://BUCKET/PREFIX"))
    names = verify_checksums(folder) + [name for name in (SIGNATURE, ALLURE_PAGE) if (folder / name).is_file()]
    bucket, prefix = match[1], f"{(match[2] or '').strip('/')}/{load_run(folder).compliance.run.id}/".lstrip("/")

    def put(name: str) -> None:
        media_type = MEDIA_TYPES.get(Path(name).suffix) or mimetypes.guess_type(name)[0] or "text/plain"
        with timed(f"upload s3://{bucket}/{prefix}{name}", change=True):
            client.put_object(
                Bucket=bucket, Key=prefix + name, Body=(folder / name).read_bytes(), ContentType=media_type
            )

    try:
        client = boto3.session.Session().client("s3", config=Config(connect_timeout=10, retries={"mode": "standard"}))
        map_concurrently(put, names, limit=8)
        put(CHECKSUMS)
    except (BotoCoreError, ClientError, OSError, ValueError) as error:
        remedy = "check the bucket, the AWS credentials and the permission s3:PutObject"
        raise ReportError(redact(f"cannot upload {folder} to {url}: {error}\n  remedy    {remedy}")) from None
    return f"s3://{bucket}/{prefix}"
