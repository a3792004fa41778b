"""Reading old records avoids page faults and copies."""

import platform
import subprocess
import sys

import pytest

from ottla.server.storage_interface import ReadLimit
from tests.server.cluster.data.harness import TP, on_loop

COUNT_FAULTS = """
import asyncio, resource
from ottla.server.cluster.data.block_cache import READ_AHEAD_BLOCKS, BlockCache
from ottla.server.cluster.data.segments import BLOCK_BYTES

async def start():
    BlockCache(store=None, directory=None, clock=None, offload=None, capacity_bytes=0)

asyncio.run(start())
for _ in range(3):
    before = resource.getrusage(resource.RUSAGE_SELF).ru_minflt
    blocks = [b"x" * BLOCK_BYTES for _ in range(READ_AHEAD_BLOCKS - 1)]
    del blocks
print(resource.getrusage(resource.RUSAGE_SELF).ru_minflt - before)
"""


@pytest.mark.skipif(platform.libc_ver()[0] != "glibc", reason="only glibc is tuned")
def test_the_buffers_of_parallel_downloads_are_reused_without_page_faults():
    faults = int(subprocess.check_output([sys.executable, "-c", COUNT_FAULTS], timeout=60))
    assert faults < 100  # one block spans 1,024 pages


@pytest.mark.usefixtures("database_store")
@on_loop
async def test_old_records_are_returned_as_a_view_which_is_sent_without_a_copy(cluster):
    node = await cluster.start(TP)
    await node.write(b"value")
    await node.seal()
    node = await cluster.fail_over(node)
    assert await node.values() == [b"value"]
    (span,) = node.log.read(TP, 0, ReadLimit(1 << 20, 1, True)).spans
    assert isinstance(span, memoryview)
