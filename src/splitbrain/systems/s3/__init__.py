"""Tests object stores with the S3 API: existing endpoints, MinIO, SeaweedFS and Garage.

bucket.py       the location of a bucket, and the URLs of --endpoints
credentials.py  the user's credentials
transport.py    the HTTP connection below boto3
connection.py   boto3's requests, and the classification of their errors
session.py      the ``objects`` vocabulary
preflight.py    proves that a run can remove its data from an existing bucket
cleanup.py      removes a run's data from an existing bucket
system.py       the system ``s3``
servers.py      what the servers that splitbrain starts have in common
minio.py, seaweedfs.py, garage.py   these servers
garage_keys.py  the identities of Garage's nodes
"""

from splitbrain.systems.s3.garage import GarageSystem
from splitbrain.systems.s3.minio import MinioSystem
from splitbrain.systems.s3.seaweedfs import SeaweedSystem
from splitbrain.systems.s3.system import S3System

SYSTEMS = {
    "garage": GarageSystem,
    "minio": MinioSystem,
    "s3": S3System,
    "seaweedfs": SeaweedSystem,
}
