"""Messages reach real SMTP and HTTP servers."""

import ssl
from dataclasses import replace

import pytest
import trustme

from proxy.reports.senders import Endpoint
from ringstead.alerts.delivery import deliver
from ringstead.alerts.ledger import Alert
from ringstead.alerts.messages import Message
from ringstead.alerts.settings import AlertTarget
from tests.support.mail_server import PASSWORD, USER, mail_server
from tests.support.webhook import webhook

pytestmark = [pytest.mark.cluster, pytest.mark.filterwarnings("ignore:Session.login_data")]
KEY = b"k" * 32
ALERT = Alert("servers-down:", 7, 3, "büro is down", "start it", 0.0)


@pytest.fixture(scope="module")
def tls():
    ca, context = trustme.CA(), ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    ca.issue_cert("127.0.0.1").configure_cert(context)
    return context, ca.cert_pem.bytes().decode()


async def send(endpoint, alerts=(ALERT,), to=("ops@example.org",), **fields):
    target = replace(AlertTarget.seal("ops", endpoint, KEY), recipients=to, from_address=USER, **fields)
    return await deliver(target.destinations[0], Message("berlin", "10.0.0.1", alerts), KEY)


async def test_mail_with_starttls_and_a_login(tls):
    """A wrong password, an unknown certificate and an unknown recipient are each explained."""
    with mail_server(starttls=tls[0]) as server:
        endpoint = Endpoint(f"smtp://{USER}@127.0.0.1:{server.port}", PASSWORD, tls[1])
        assert "refused the user or the password" in await send(endpoint._replace(secret="wrong"))
        assert "certificate verify failed" in await send(endpoint._replace(ca_pem=""))
        assert "550 no such user" in await send(endpoint, to=("nobody@example.org",))
        assert await send(endpoint) == ""
    (mail,) = server.mails.queue
    assert (mail["Subject"], mail["To"]) == ("[berlin] CRITICAL: büro is down", "ops@example.org")
    assert mail.get_content().splitlines()[1:3] == [
        "What to do: start it",
        "Alert servers-down:#7, opened 1970-01-01T00:00:00Z",
    ]


async def test_mail_over_tls(tls):
    """With smtps:// the connection begins with TLS."""
    with mail_server(tls=tls[0]) as server:
        assert await send(Endpoint(f"smtps://{USER}@127.0.0.1:{server.port}", PASSWORD, tls[1]), ()) == ""
    assert server.mails.get_nowait()["Subject"] == "[berlin] Test: alerts will arrive here"


@pytest.mark.parametrize("name", ["a\r\nX-Added: 1", "=?utf-8?q?a=0D=0AX-Added:_1?="])
async def test_plain_mail_only_on_request(name):
    """There is no fallback from STARTTLS, and a server's name adds no header."""
    with mail_server() as server:
        endpoint = Endpoint(f"smtp://127.0.0.1:{server.port}")
        assert "offers no STARTTLS" in await send(endpoint)
        assert await send(endpoint, [replace(ALERT, text=name)], tls=False) == ""
    (mail,) = server.mails.queue
    assert ("X-Added" in mail, "X-Added" in mail["Subject"]) == (False, True)


async def test_a_webhook_gets_text_and_fields(tls):
    """The text for chats has no mention or link that a user's name would make, and the fields have the name itself."""
    named = replace(ALERT, text="<!channel> @all [a](b)")
    with webhook(tls[0]) as server:
        endpoint = Endpoint(server.url, "token", tls[1])
        assert await send(endpoint, [named, replace(named, ended_s=60.0)], to=()) == ""
        server.status = 503
        assert await send(endpoint, to=()) == "the webhook answered 503"
    (message,) = server.messages.queue
    assert server.authorization == "Bearer token"
    assert message["text"].startswith("[berlin] RESOLVED: &lt;!channel&gt; @\u200ball [a]\u200b(b)\n")
    told = [(one["id"], one["status"], one["text"]) for one in message["alerts"]]
    assert told == [(ALERT.id, "firing", named.text), (ALERT.id, "resolved", named.text)]
