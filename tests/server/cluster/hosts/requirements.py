"""What the test hosts need. It is checked first, because a run may draw the fault that needs a program much later."""

import os
import shutil

PACKAGES = {
    "ip": "iproute2",
    "nft": "nftables",
    "pgbouncer": "pgbouncer",
    "vde_switch": "vde-switch",
    "wirefilter": "vde-wirefilter",
}
"""The Debian package of each program."""


def check_requirements():
    if os.geteuid() != 0:
        raise RuntimeError("the test hosts are network namespaces, which only root can create")
    if missing := " ".join(package for program, package in PACKAGES.items() if shutil.which(program) is None):
        raise RuntimeError(f"the test hosts need programs that are not in PATH; on Debian, `apt-get install {missing}`")
