"""Lets a process that a test kills save its coverage first. `make coverage` puts this folder on `PYTHONPATH`.

coverage.py saves its measurements when a process exits. But tests end most brokers with SIGKILL, which no process can
catch. So `measure_children.py` sends SIGXCPU first, and the handler below saves and then dies as abruptly.
"""

import os
import signal

import coverage


def save_and_die(*_):
    if measurement := coverage.Coverage.current():
        measurement.stop()
        measurement.save()
    os.kill(os.getpid(), signal.SIGKILL)


signal.signal(signal.SIGXCPU, save_and_die)
