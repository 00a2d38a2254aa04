"""`meshproof upload`: copy a run folder to S3."""

from pathlib import Path

import click

from meshproof.provision.extras import require_extra
from meshproof.reporting.s3 import upload_run


@click.command()
@click.argument("run", type=click.Path(path_type=Path))
@click.argument("url", metavar="s3://BUCKET[/PREFIX]")
def upload(run: Path, url: str) -> None:
    """Upload the run folder RUN to PREFIX/RUN_ID/. A modified folder is rejected.

    Credentials, region and endpoint (AWS_ENDPOINT_URL_S3) are found as by the AWS CLI.
    """
    require_extra("aws")
    click.echo(f"uploaded: {upload_run(run.resolve(), url)}")
