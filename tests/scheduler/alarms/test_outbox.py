"""Mail and webhooks: where they may go, and what happens if they fail."""

import ssl
from dataclasses import replace

import pytest
import trio
import trustme
from trio.testing import wait_all_tasks_blocked

from proxy.reports.senders import Endpoint
from ringstead.alerts.settings import AlertSettings, AlertTarget
from ringstead.services.controller.alarm_messages import AlarmSender
from ringstead.services.controller.alarm_webhooks import post
from scheduler.alarms import outbox
from scheduler.errors import ServiceError
from scheduler.images.allow_list import AllowList
from scheduler.lifecycle.self_service import SelfService
from scheduler.records.applications.alarms import ALARM, OK, AlarmMessageRecord
from tests.scheduler.alarms.conftest import HOOK, SECRETS
from tests.support.mail_server import mail_server
from tests.support.webhook import webhook

pytestmark = pytest.mark.slow

BODY = {
    "alarm_name": "a\nBcc: b",
    "alarm_id": "1",
    "severity": "low",
    "previous": OK,
    "current": ALARM,
    "reason": "Busy",
}
MESSAGE = AlarmMessageRecord("id", "1", "receiver", 1, 0, BODY)


async def test_messages_survive_an_outage_and_a_restart_in_order(rig, mock_clock):
    """Evaluation goes on meanwhile."""
    rig.problem = "down"
    await rig.create(alarm_actions=[HOOK], ok_actions=[HOOK])
    await rig.run(60, a=100, b=100)
    await rig.run(90, a=0, b=0)
    assert (await rig.state(), set(rig.sent)) == (OK, {(HOOK, ALARM)})
    rig.sent.clear()
    await rig.another().run(150, a=0, b=0)
    assert rig.sent == [(HOOK, ALARM), (HOOK, OK)]
    assert [each.results[0][1] for each in (await rig.history())[:2]] == ["sent", "sent"]


@pytest.mark.parametrize(("withdrawn", "result"), [(False, "failed 7 times: down"), (True, "not sent: alarms may not")])
async def test_attempts_end(rig, mock_clock, withdrawn, result):
    """They are bounded, and stop when the operator withdraws the receiver."""
    rig.problem = "down"
    await rig.create(alarm_actions=[HOOK])
    await rig.run(30, a=100, b=100)
    if withdrawn:
        rig.controller.self_service = SelfService()
    for _ in range(9):
        rig.clock.jump(3600)
        await rig.outbox.run_once()
    assert len(rig.sent) == (1 if withdrawn else 7)
    assert (await rig.history())[0].results[0][1].startswith(result)


async def test_a_slow_or_broken_send_delays_no_other_alarm(rig, mock_clock, nursery):
    """The clock stands still. The defect shows in the job's status."""

    async def send(_project, _url, message):
        rig.sent.append(name := message.body["alarm_name"])
        if name == "broken":
            raise KeyError(name)
        return await trio.sleep_forever() if name == "slow" else ""

    await rig.run(60, a=100, b=100)
    running = outbox.Outbox(rig.controller, SECRETS, send)
    nursery.start_soon(running.run)
    for name in ("slow", "quick", "broken"):
        await rig.create(name=name, alarm_actions=[HOOK])
        await rig.evaluator.run_once()
        running.wake()
        await wait_all_tasks_blocked()
    assert rig.sent == ["slow", "quick", "broken"]
    assert [job.state for job in rig.controller.tools.jobs.statuses()] == ["failing"]


async def test_receivers_and_the_number_of_mails_are_limited(rig, mock_clock, monkeypatch):
    """No refusal shows a URL's path."""
    monkeypatch.setattr(outbox, "MAILS_PER_HOUR_MAX", 2)
    mails = ("a@other.test", "a@other.test,b@example.test", "a%other.test@example.test", "a@example.test\n")
    for url in (*(f"mailto:{each}" for each in mails), "http://127.0.0.1:1/top-secret", f"trust+{HOOK}", "heat://"):
        with pytest.raises(ServiceError) as refused:
            await rig.create(alarm_actions=[url])
        assert "top-secret" not in str(refused.value)
    await rig.create(alarm_actions=[f"mailto:{each}@example.test" for each in "abc"])
    await rig.run(60, a=100, b=100)
    assert len(rig.sent) == 2


async def test_a_webhook_is_checked_when_it_is_connected():
    """A listed name with an unlisted private address gets nothing, and a redirect is a failure."""
    with webhook() as server:
        by_name = server.url.replace("127.0.0.1", "localhost")
        assert "no address that" in await post(by_name, MESSAGE, AllowList.parse([by_name]))
        assert server.messages.empty()
        assert await post(server.url, MESSAGE, AllowList.parse([server.url])) == ""
        assert server.messages.get_nowait() == BODY
        server.status = 302
        assert await post(server.url, MESSAGE, AllowList.parse([server.url])) == "the webhook answered 302"


async def test_an_https_webhook_is_verified_and_checked_too(tmp_path, monkeypatch):
    authority, served = trustme.CA(), ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    authority.issue_cert("127.0.0.1").configure_cert(served)
    authority.cert_pem.write_to_path(tmp_path / "ca.pem")
    with webhook(served) as server:
        allowed = AllowList.parse([server.url])
        assert "can't be reached: [SSL: CERTIFICATE_VERIFY_FAILED]" in await post(server.url, MESSAGE, allowed)
        monkeypatch.setenv("SSL_CERT_FILE", str(tmp_path / "ca.pem"))
        by_name = server.url.replace("127.0.0.1", "localhost")
        assert "no address that" in await post(by_name, MESSAGE, AllowList.parse([by_name]))
        assert "mismatch" in await post(by_name, MESSAGE, AllowList.parse([by_name, "127.0.0.1/32"]))
        assert "no address that" in await post(server.url, MESSAGE, AllowList.parse([f"{server.url}/below"]))
        assert server.messages.empty()
        with webhook() as proxy:
            monkeypatch.setenv("https_proxy", proxy.url)
            assert await post(server.url, MESSAGE, allowed) == ""


@pytest.mark.parametrize(
    ("answer", "problem"),
    [
        (b"SSH-2.0-banner\r\n", "the webhook's host name or its answer is malformed"),
        (b"", "the webhook can't be reached: Remote end closed connection without response"),
        (b"HTTP/1.1 500 banner\r\ncontent-length: 6\r\n\r\nbanner", "the webhook answered 500"),
        (b"HTTP/1.1 200 OK\r\nno header\r\n\r\n", ""),
    ],
)
async def test_neither_an_answer_nor_the_url_is_shown(answer, problem, caplog):
    async def serve():
        async with await listener.accept() as stream:
            received = b""
            while not received.endswith(b"}"):
                received += await stream.receive_some()
            await stream.send_all(answer)

    (listener,) = await trio.open_tcp_listeners(0, host="127.0.0.1")
    url = f"http://127.0.0.1:{listener.socket.getsockname()[1]}/top-secret"
    async with listener, trio.open_nursery() as nursery:
        nursery.start_soon(serve)
        assert await post(url, MESSAGE, AllowList.parse([url])) == problem
    assert "top-secret" not in caplog.text


@pytest.mark.parametrize("target", ["/h?sig=a%2fb%3d", "/h?a[]=1&b={x}", "/h?x=%41&y=100%", "/h?"])
async def test_a_webhook_gets_its_path_and_query_as_they_were_written(target):
    """A receiver may check a signature over them."""
    (listener,) = await trio.open_tcp_listeners(0, host="127.0.0.1")
    root = f"http://127.0.0.1:{listener.socket.getsockname()[1]}"
    async with listener, trio.open_nursery() as nursery:
        nursery.start_soon(post, root + target, MESSAGE, AllowList.parse([f"{root}/"]))
        async with await listener.accept() as stream:
            assert (await stream.receive_some()).startswith(f"POST {target} HTTP/1.1\r\n".encode())


async def test_a_cancelled_webhook_closes_its_connection():
    """So a receiver that trickles keeps no thread."""
    (listener,) = await trio.open_tcp_listeners(0, host="127.0.0.1")
    url = f"http://127.0.0.1:{listener.socket.getsockname()[1]}/"
    async with listener, trio.open_nursery() as nursery:
        nursery.start_soon(post, url, MESSAGE, AllowList.parse([url]))
        stream = await listener.accept()
        await stream.receive_some()
        nursery.cancel_scope.cancel()
    with trio.fail_after(5):
        async with stream:
            while await stream.receive_some():
                pass


async def test_mail_goes_through_the_server_of_the_alerts():
    """It reaches only the alarm's recipient, and a name adds no header."""
    with mail_server() as inbox:
        target = AlertTarget.seal("mail", Endpoint(f"smtp://127.0.0.1:{inbox.port}"), bytes(32))
        target = replace(target, recipients=("root@example.test",), from_address="cloud@example.test", tls=False)

        async def settings():
            return AlertSettings({"mail": target}, "lab")

        sender = AlarmSender(settings, bytes(32), AllowList())
        assert await sender.send("demo", "mailto:ops@example.test", MESSAGE) == ""
        assert "did not take it" in await sender.send("demo", "mailto:nobody@example.test", MESSAGE)
        (mail,) = inbox.mails.queue
    assert (mail["To"], mail["Subject"]) == ("ops@example.test", "[lab] Project demo, ALARM: a Bcc: b")
