"""Runs in Heat's environment: `heat_server.py SETTINGS PORT`. PostgreSQL's own variables name the database.

The engine and the API share this process, so they need no message broker.
"""

import sys
from importlib import import_module
from socketserver import ThreadingMixIn
from typing import Any
from wsgiref.simple_server import WSGIServer, make_server


class _Server(ThreadingMixIn, WSGIServer):
    daemon_threads = True


def main(settings: str, port: str) -> None:
    """Serve until killed. The order of imports matters: Heat's modules read the backend and settings as they load."""
    backend = import_module("oslo_service.backend")
    backend.init_backend(backend.BackendType.THREADING)
    options, log, config = (
        import_module("oslo_config.cfg").CONF,
        *map(import_module, ("oslo_log.log", "heat.common.config")),
    )
    log.register_options(options)
    options(["--config-file", settings], project="heat", prog="heat-api")
    log.setup(options, "heat")
    config.set_config_defaults()
    import_module("heat.db.migration").db_sync()
    import_module("heat.common.messaging").setup()
    import_module("heat.engine.service").EngineService(options.host, "engine").start()
    api = config.load_paste_app("heat-api")

    def answer(request: dict[str, Any], start: Any) -> Any:
        return api(request | {"CONTENT_TYPE": "application/json"}, start)  # wsgiref's default is text/plain

    with make_server("127.0.0.1", int(port), answer, _Server) as server:
        print("Heat is ready", flush=True)
        server.serve_forever()


if __name__ == "__main__":
    main(*sys.argv[1:])
