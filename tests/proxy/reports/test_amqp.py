"""Messages to a real RabbitMQ."""

import os
import signal
import subprocess
from contextlib import closing
from pathlib import Path

import pika
import pytest

from proxy.reports.senders import Endpoint, NotDelivered, sender_for
from tests.support.cluster import free_port

SERVER = Path("/usr/lib/rabbitmq/bin/rabbitmq-server")


@pytest.fixture
def broker_port(tmp_path):
    """A broker of the test's own, on loopback."""
    if not SERVER.exists():
        pytest.skip("Debian's rabbitmq-server is not installed")
    port = free_port()
    settings = {
        "NODENAME": "test@localhost",
        "NODE_IP_ADDRESS": "127.0.0.1",
        "NODE_PORT": port,
        "MNESIA_BASE": tmp_path,
        "LOG_BASE": tmp_path,
        "LOGS": "-",
        "ENABLED_PLUGINS_FILE": tmp_path / "plugins",
        "SERVER_ADDITIONAL_ERL_ARGS": "+S 1 -kernel inet_dist_use_interface {127,0,0,1}",
    }
    environment = {f"RABBITMQ_{name}": str(value) for name, value in settings.items()}
    environment |= {"PATH": os.environ["PATH"], "HOME": str(tmp_path), "LANG": "C.UTF-8"}
    environment |= {"ERL_EPMD_ADDRESS": "127.0.0.1", "ERL_EPMD_PORT": str(port + 10_000)}
    options = {"env": environment, "cwd": tmp_path, "start_new_session": True}
    with (
        subprocess.Popen(["epmd"], **options) as mapper,
        subprocess.Popen([SERVER], stdout=subprocess.PIPE, **options) as server,
    ):
        try:
            assert any(b"started TCP listener" in line for line in server.stdout)
            yield port
        finally:
            mapper.kill()
            os.killpg(server.pid, signal.SIGKILL)


def send(endpoint):
    with closing(sender_for(endpoint)) as sender:
        sender.send(b'{"Records": []}')


@pytest.mark.slow
def test_only_a_queued_message_counts_as_delivered(broker_port):
    """A wrong password, exchange or routing key is an error; otherwise the message is in the queue, persistent."""
    endpoint = Endpoint(f"amqp://guest@127.0.0.1:{broker_port}", "guest", routing_key="events")
    for wrong, reason in (({}, "no queue"), ({"secret": "x"}, "ACCESS_REFUSED"), ({"exchange": "x"}, "no exchange")):
        with pytest.raises(NotDelivered, match=reason):
            send(endpoint._replace(**wrong))
    with pika.BlockingConnection(pika.ConnectionParameters("127.0.0.1", broker_port)) as connection:
        channel = connection.channel()
        channel.queue_declare("events", durable=True)
        send(endpoint)
        _, properties, body = channel.basic_get("events")
    assert (properties.delivery_mode, body) == (2, b'{"Records": []}')
