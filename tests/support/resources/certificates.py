"""A self-signed certificate."""

from scheduler.requests.certificates import CreateCertificate
from tests.support.balancers import certificate_pem
from tests.support.resources import Sample

SAMPLE = Sample(
    "certificate",
    lambda name, project: CreateCertificate(name, project, certificate_pem()),
    parameter="secret",
    references="certificate sni_certificates",
    plain="passphrase",
)
