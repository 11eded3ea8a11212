"""Downloads the backup at BACKUP_URL to BACKUP_FILE, and then becomes the command in its arguments."""

import os
import sys

import boto3
from boto3.exceptions import Boto3Error
from botocore.exceptions import BotoCoreError, ClientError

url = os.environ["BACKUP_URL"]
bucket, _, key = url.removeprefix("s3://").partition("/")
print(f"Downloading {url}", flush=True)
try:
    boto3.client("s3").download_file(bucket, key, os.environ["BACKUP_FILE"])
except (Boto3Error, BotoCoreError, ClientError, OSError, ValueError) as error:
    sys.exit(
        f"Could not download {url}: {error}\n"
        "Set restore.s3.url to a URL that the backup job has printed, and restore.s3.secret to a Secret with "
        "AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY and, for a server other than Amazon's, AWS_ENDPOINT_URL."
    )
os.execvp(sys.argv[1], sys.argv[1:])  # noqa: S606 (the arguments are the chart's)
