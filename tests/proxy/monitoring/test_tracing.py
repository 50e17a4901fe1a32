"""Traces of a real proxy, as a collector receives them."""

from __future__ import annotations

import subprocess
import sys
import threading
from collections.abc import Callable
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import pytest
import requests
from opentelemetry.proto.collector.trace.v1.trace_service_pb2 import ExportTraceServiceRequest

from ringstead.one_machine.layout import DataDirectory, open_directory
from tests.support.cluster import TestCluster
from tests.support.waiting import until

TRACE, PARENT = "ab" * 16, "cd" * 8


class Collector(BaseHTTPRequestHandler):
    def do_POST(self) -> None:
        assert self.path == "/v1/traces"
        message = ExportTraceServiceRequest.FromString(self.rfile.read(int(self.headers["Content-Length"])))
        for scope in (scope for resource in message.resource_spans for scope in resource.scope_spans):
            self.server.spans |= {span.name: span for span in scope.spans}
        self.send_response(200)
        self.end_headers()


@pytest.mark.cluster
def test_requests_continue_the_clients_trace(make_cluster: Callable[..., TestCluster], monkeypatch) -> None:
    """Sampled requests have spans without secrets, and requests go on when the collector is gone."""
    monkeypatch.setenv("OTEL_BSP_SCHEDULE_DELAY", "100")
    cluster, data = make_cluster(start=False), bytes(range(256)) * 8192
    shape = {"zones": 1, "devices_per_zone": 1, "workers": 1, "xen": False, "port": cluster.port}
    open_directory(DataDirectory(cluster.data), shape)
    with ThreadingHTTPServer(("127.0.0.1", 0), Collector) as server:
        spans = server.spans = {}
        threading.Thread(target=server.serve_forever, daemon=True).start()
        with (cluster.data / "config" / "proxy-1.toml").open("a") as file:
            file.write(f'tracing_endpoint = "http://127.0.0.1:{server.server_port}"\ntracing_ratio = 0\n')
        account, token = cluster.start().log_in()
        assert requests.put(f"{account}/c", headers={"X-Auth-Token": token, "traceparent": "no trace"}).ok
        headers = {"X-Auth-Token": token, "traceparent": f"00-{TRACE}-{PARENT}-01"}
        put = requests.put(f"{account}/c/o?word=hidden", data, headers=headers)
        assert requests.get(f"{account}/c/o", headers=headers).content == data
        until(lambda: {"PUT", "GET"} <= set(spans), lambda: spans)
        server.shutdown()
    assert {span.trace_id.hex() for span in spans.values()} == {TRACE}
    assert spans["PUT"].parent_span_id.hex() == PARENT
    assert spans["store.put_object"].parent_span_id == spans["PUT"].span_id
    attributes = {one.key: one.value for one in spans["PUT"].attributes}
    assert attributes["http.response.status_code"].int_value == 201
    assert attributes["ringstead.transaction_id"].string_value == put.headers["X-Trans-Id"]
    assert not [secret for secret in (token, "hidden") if secret in str(spans)]
    assert requests.get(f"{account}/c/o", headers=headers).content == data


@pytest.mark.slow
def test_nothing_is_loaded_while_it_is_off() -> None:
    """A proxy without an endpoint imports nothing of OpenTelemetry."""
    code = (
        "import sys; from ringstead.services.proxy import ProxyConfig, load_tracing;"
        "print(load_tracing(ProxyConfig(), None), 'opentelemetry' in sys.modules)"
    )
    assert subprocess.check_output([sys.executable, "-c", code], text=True) == "None False\n"
