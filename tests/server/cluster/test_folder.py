"""A share can be unmounted just after the store has checked it. A write then goes to the local disk below it."""

import asyncio
import resource

import pytest

from ottla.server.cluster.errors import StoreError, StoreRefused
from ottla.server.cluster.services import MARKER_KEY
from ottla.server.cluster.store.folder import Folder
from ottla.server.cluster.store.object_store import ObjectStore


class Share:
    """Mounting and unmounting exchange two directories."""

    def __init__(self, directory):
        self.mount_point, self._hidden = directory / "store", directory / "hidden"
        self.mount_point.mkdir()
        self._hidden.mkdir()
        self.is_mounted = True

    def set_mounted(self, is_mounted):
        if is_mounted != self.is_mounted:
            visible = self.mount_point.rename(self.mount_point.with_name("visible"))
            self._hidden.rename(self.mount_point)
            visible.rename(self._hidden)
            self.is_mounted = is_mounted


@pytest.fixture
def share(tmp_path):
    return Share(tmp_path)


async def open_store(share):
    store = ObjectStore(share.mount_point.as_uri())
    await store.put(MARKER_KEY, b"this cluster")
    await store.put("a/old", b"records")
    store.require_marker(MARKER_KEY, b"this cluster")
    return store


def unmount_after_the_check(share, monkeypatch):
    async def check_and_unmount(folder):
        await check_mounted(folder)
        share.set_mounted(False)

    check_mounted = Folder.check_mounted
    monkeypatch.setattr(Folder, "check_mounted", check_and_unmount)


async def parts():
    yield b"records"


WRITES = {
    "whole": lambda store: store.put("a/new", b"records"),
    "in parts": lambda store: store.put("a/new", parts()),
    "if absent": lambda store: store.put_if_absent("a/new", b"records"),
}


@pytest.mark.parametrize("is_back_for_the_sync", [False, True])
@pytest.mark.parametrize("write", WRITES.values(), ids=WRITES)
def test_a_write_that_has_missed_the_share_fails(share, monkeypatch, write, is_back_for_the_sync):
    async def sync_later(folder, key):
        share.set_mounted(is_back_for_the_sync)
        await sync(folder, key)

    async def scenario():
        store = await open_store(share)
        unmount_after_the_check(share, monkeypatch)
        monkeypatch.setattr(Folder, "sync", sync_later)
        with pytest.raises(StoreError):
            await write(store)

    sync = Folder.sync
    asyncio.run(scenario())
    share.set_mounted(True)
    assert [path.name for path in share.mount_point.glob("a/*")] == ["old"]


@pytest.mark.parametrize("write", WRITES.values(), ids=WRITES)
def test_a_write_that_the_file_system_refuses_fails_and_leaves_no_object(share, write):
    """A limit on the size of files stands in for a full disk, so that the error is obstore's own."""

    async def scenario():
        store, limits = await open_store(share), resource.getrlimit(resource.RLIMIT_FSIZE)
        resource.setrlimit(resource.RLIMIT_FSIZE, (3, limits[1]))
        try:
            with pytest.raises(StoreRefused):
                await write(store)
        finally:
            resource.setrlimit(resource.RLIMIT_FSIZE, limits)

    asyncio.run(scenario())
    assert not (share.mount_point / "a/new").exists()


def test_a_deletion_that_has_missed_the_share_fails(share, monkeypatch):
    """If it passed for the deletion of an absent object, nobody would ever delete that object."""

    async def scenario():
        store = await open_store(share)
        unmount_after_the_check(share, monkeypatch)
        with pytest.raises(StoreError, match="is the share mounted"):
            await store.delete(["a/old"])

    asyncio.run(scenario())


def test_a_write_to_the_share_of_another_cluster_fails(share):
    async def scenario():
        store = await open_store(share)
        (share.mount_point / MARKER_KEY).write_bytes(b"another cluster")
        with pytest.raises(StoreError, match="lacks this cluster's"):
            await store.put("a/new", b"records")

    asyncio.run(scenario())
