"""A service that tells each client of its held socket its pid. With the argument `deaf` it ignores SIGHUP."""

import os
import signal
import sys

from ringstead.processes.held_socket import take_listener
from ringstead.processes.life import take_ready_pipe, tie_to_supervisor

if __name__ == "__main__":
    tie_to_supervisor()
    signal.signal(signal.SIGHUP, signal.SIG_IGN if "deaf" in sys.argv else signal.SIG_DFL)
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("stopped in order"))
    listener = take_listener()
    take_ready_pipe()()
    while listener is None:
        signal.pause()
    while True:
        connection, _ = listener.accept()
        with connection:
            connection.sendall(str(os.getpid()).encode())
