"""Build the wheel: pure Python by default, or compiled with mypyc on request.

`OTTLA_COMPILE=1` compiles, and fails if it cannot; `OTTLA_COMPILE=auto` falls back to the pure build instead.
`OTTLA_PURE=1` overrides both. `OTTLA_OPT_LEVEL` (0 to 3, default 1) is the C optimization level; 0 compiles fastest.
`ottla --version` reports which build is installed. Package metadata is in `pyproject.toml`.
"""

import gc
import os
import shutil
import subprocess
import sys
import sysconfig
import tempfile
from collections.abc import Sequence
from pathlib import Path
from typing import Final

from setuptools import Extension, setup
from setuptools.command.build import build
from setuptools.command.build_ext import build_ext

if sys.version_info < (3, 15):  # pip reads `requires-python` only after it has run this file
    sys.exit(f"ottla needs Python 3.15 or newer, but this is Python {sys.version.split()[0]}; see docs/installation.md")

import tomllib  # Python 3.10 lacks it

COMPILED: Final = (
    # Globs below src/ottla; each must match. Package initializers are never compiled.
    "common/clock.py",
    "server/storage_interface.py",
    "common/health/waits.py",
    "common/records/*.py",
    "common/protocol/apis.py",
    "common/protocol/filling.py",
    "common/protocol/primitives.py",
    "common/protocol/plans.py",
    "common/protocol/codec.py",
    "common/protocol/headers.py",
    "common/protocol/produce_frame.py",
    "common/protocol/connection.py",
    "common/protocol/flat/*.py",
    "common/protocol/internal/stored_offset.py",
    "server/storage/cleanup/compaction.py",
    "server/storage/cleanup/compaction_filter.py",
    "server/storage/cleanup/offset_map.py",
    "server/storage/flush/flusher.py",
    "server/storage/fs/file_cache.py",
    "server/storage/fs/files.py",
    "server/storage/journal/gathering.py",
    "server/storage/journal/layout.py",
    "server/storage/journal/writer.py",
    "server/storage/live_batches.py",
    "server/storage/loader.py",
    "server/storage/log/context.py",
    "server/storage/log/index.py",
    "server/storage/log/index_cache.py",
    "server/storage/log/journal_link.py",
    "server/storage/log/leader_epochs.py",
    "server/storage/log/partition_log.py",
    "server/storage/log/pending_flush.py",
    "server/storage/log/producer_append.py",
    "server/storage/log/producer_state.py",
    "server/storage/log/reader.py",
    "server/storage/log/resume_points.py",
    "server/storage/log/roll_limits.py",
    "server/storage/log/segment.py",
    "server/storage/log/segment_list.py",
    "server/storage/log/txn_index.py",
    "server/storage/log/write_guard.py",
    "server/storage/manager.py",
    "common/schemas/avro/decoder.py",
    "server/broker/broker.py",
    "server/broker/expected_retries.py",
    "server/broker/fetch/*.py",
    "server/broker/partition.py",
    "server/broker/runtime/async_fsync.py",
    "server/broker/runtime/histogram.py",
    "server/broker/runtime/loop.py",
    "server/broker/runtime/purgatory.py",
    "server/broker/runtime/response_memory.py",
    "server/broker/runtime/stalls.py",
    "server/broker/runtime/time_slices.py",
    "server/broker/security/authorizer.py",
    "server/broker/topics.py",
    "client/consumer/decoding.py",
    "client/consumer/epochs.py",
    "client/consumer/fetch_buffer.py",
    "client/consumer/fetch_collector.py",
    "client/consumer/fetcher.py",
    "client/consumer/subscription.py",
    "client/network/connection.py",
    "client/producer/accumulator.py",
    "client/producer/batching.py",
    "client/producer/completion.py",
    "client/producer/delivery.py",
    "client/producer/idempotence.py",
    "client/producer/inbox.py",
    "client/producer/output_serializer.py",
    "client/producer/own_records.py",
    "client/producer/router.py",
    "client/producer/runs.py",
    "client/producer/sender.py",
    "client/producer/serializing.py",
    "client/producer/turns.py",
    "client/registry/explaining.py",
    "client/requests/fetch_session.py",
    "client/runtime/loop_guard.py",
    "client/view/table.py",
    "client/worker/attempts.py",
    "client/worker/batch_schedule.py",
    "client/worker/jobs.py",
    "client/worker/ledger.py",
    "client/worker/meter.py",
    "client/worker/schedule.py",
    "client/worker/stage/outputs.py",
    "server/dialects/stream.py",
    "server/dialects/kafka/admission.py",
    "server/dialects/kafka/responses.py",
    "server/dialects/kafka/errors.py",
    "server/dialects/kafka/request_monitor.py",
    "server/dialects/kafka/request_stats.py",
    "server/dialects/kafka/response_errors.py",
    "server/dialects/kafka/response_queue.py",
    "server/dialects/kafka/session.py",
    "server/dialects/kafka/handlers/fetch.py",
    "server/dialects/kafka/handlers/fetch_decoding.py",
    "server/dialects/kafka/handlers/fetch_encoding.py",
    "server/dialects/kafka/handlers/produce.py",
    "server/dialects/kafka/handlers/produce_fast_path.py",
)

SHARED_LIBRARIES: Final = {"clock": "protocol", "engine": "protocol"}
"""Small modules join another package's library, because each library compiles its own copy of mypyc's C runtime."""
ARITHMETIC_LIBRARY: Final = "_ottla_records__mypyc"
"""Gets level 2 instead of 1, which makes its loops over each record a sixth faster. The others mostly call Python."""

COMPILER_REQUIREMENTS: Final = ("mypy>=2.5,<2.6", "librt>=0.17,<0.18")
"""Installed into the build environment only for a compiled build. Keep them equal to the ranges in `pyproject.toml`."""

IS_BUILDING: Final = not {"build", "build_ext", "bdist_wheel", "install"}.isdisjoint(sys.argv)
"""False while an installer only reads metadata. An editable install is not compiled either, because extension
modules would hide edits to the source."""
PACKAGE: Final = Path("src/ottla")

TYPE_CACHE: Final = Path("build/types")
"""Deleted before each build: mypyc 2.4.1 loses the bitmaps of native attributes in its cache and then fails."""
RUNTIME: Final = Path("build/runtime")
"""A copy of mypyc's C runtime. The original has a new path in every isolated build, which defeats ccache."""

MYPY_FLAGS: Final = (
    # An isolated build has none of the runtime dependencies. Treating them as untyped in every build generates the
    # same C everywhere and keeps them out of build-system.requires. `make lint` does the strict check.
    "--config-file=",
    "--no-site-packages",
    "--ignore-missing-imports",
    "--follow-imports=silent",
    f"--cache-dir={TYPE_CACHE}",
)
C_FLAGS: Final = (
    "-fno-semantic-interposition",  # allows direct calls within a library
    "-fno-plt",  # saves a jump in each call into Python
    "-Wno-all",  # analysing generated code for warnings is slow
    "-w",  # mypyc passes -Werror, so a new compiler's warning would fail the build
)
GCC_FLAGS: Final = (
    "-fvisibility=hidden",  # addresses a library's variables directly
    "-ftrack-macro-expansion=0",
    "--param=ggc-min-heapsize=500000",  # in KB; gcc collects its own garbage less often
    # These passes are slow on generated code, and find little between its calls into Python.
    *("-fno-tree-pta", "-fno-ipa-modref", "-fno-tree-dominator-opts", "-fno-thread-jumps", "-fno-dse", "-fno-tree-dse"),
)
"""Added at level 1, if the compiler accepts them."""


def compiled_sources(patterns: Sequence[str] = COMPILED) -> list[str]:
    """Return the source files to compile, in a stable order. Exits if a pattern matches no module."""
    sources: set[str] = set()
    for pattern in patterns:
        matches = {str(path) for path in PACKAGE.glob(pattern) if path.name != "__init__.py"}
        if not matches:
            sys.exit(f"ottla: {pattern!r} matches no module in {PACKAGE}; update COMPILED in setup.py")
        sources |= matches
    return sorted(sources)


def libraries(sources: Sequence[str]) -> list[tuple[list[str], str | None]]:
    """Group the sources into one library per package, such as `client` or `server/storage`.

    Calls within a library are direct. Libraries compile in parallel, and again only when they have changed.
    """
    packages: dict[str, list[str]] = {}
    for source in sources:
        folder, part, *_ = (*Path(source).relative_to(PACKAGE).with_suffix("").parts, "")
        package = part if folder in ("common", "server") else folder
        # A library lies beside the package, not in it, because mypyc derives each module's path from the library's.
        packages.setdefault(f"_ottla_{SHARED_LIBRARIES.get(package, package)}", []).append(source)
    return [(files, name) for name, files in packages.items()]


def announce(message: str) -> None:
    """Print a progress line; the Makefile selects these by their prefix."""
    if IS_BUILDING:
        print(f"ottla: {message}\n", end="", file=sys.stderr, flush=True)  # one write, because threads call this


def has_c_compiler(flags: Sequence[str] = ()) -> bool:
    """Return whether a C compiler can compile against Python's headers, with these flags."""
    command = (os.environ.get("CC") or sysconfig.get_config_var("CC") or "cc").split()
    if shutil.which(command[0]) is None:
        return False
    with tempfile.TemporaryDirectory() as folder:
        source = Path(folder) / "probe.c"
        source.write_text("#include <Python.h>\nint ottla_probe(void) { return PY_MAJOR_VERSION; }\n")
        include = sysconfig.get_path("include")
        probe = subprocess.run(
            [*command, *flags, f"-I{include}", "-c", str(source), "-o", str(source.with_suffix(".o"))],
            capture_output=True,
            check=False,
        )
    return probe.returncode == 0


def optimization_level() -> str:
    """Return the C optimization level. Exits if `OTTLA_OPT_LEVEL` is invalid."""
    level = os.environ.get("OTTLA_OPT_LEVEL") or "1"
    if level not in ("0", "1", "2", "3"):
        sys.exit(f"ottla: OTTLA_OPT_LEVEL is {level!r}; expected 0, 1, 2 or 3")
    return level


def compile_mode() -> str:
    """Return 0, 1 or auto. Exits if `OTTLA_COMPILE` is invalid, so that a typing error is noticed."""
    if os.environ.get("OTTLA_PURE") == "1":
        return "0"
    mode = os.environ.get("OTTLA_COMPILE") or "0"
    if mode not in ("0", "1", "auto"):
        sys.exit(f"ottla: OTTLA_COMPILE is {mode!r}; expected 0, 1 or auto")
    return mode


def fall_back(reason: str) -> None:
    """Announce the pure build, or exit if the user insists on the compiled one."""
    if compile_mode() == "1":
        sys.exit(f"ottla: cannot compile, because {reason}; unset OTTLA_COMPILE to install the pure Python build")
    announce(f"using the slower pure Python build, because {reason}")


def will_compile() -> bool:
    """Return whether compilation is both requested and possible."""
    if compile_mode() == "0":
        announce("using the pure Python build")
    elif sys.platform == "win32":
        fall_back("Windows has no compiled build")
    elif not has_c_compiler():
        fall_back("no working C compiler with Python's headers was found (Debian: gcc and libc6-dev)")
    else:
        return True
    return False


def requirements(*, is_compiled: bool) -> list[str]:
    """Return the wheel's dependencies."""
    groups = tomllib.loads(Path("pyproject.toml").read_text(encoding="utf-8"))["dependency-groups"]
    return [*groups["runtime"], *(groups["compiled"] if is_compiled else [])]


def extensions() -> list[Extension]:
    """Generate C and return the extensions to compile."""
    from mypyc.build import include_dir, mypycify

    sources = compiled_sources()
    announce(f"translating {len(sources)} modules to C")
    shutil.rmtree(TYPE_CACHE, ignore_errors=True)
    shutil.copytree(include_dir(), RUNTIME, dirs_exist_ok=True, copy_function=shutil.copyfile)
    gc.disable()  # collecting mypy's live objects again and again would take a quarter of the translation
    modules: list[Extension] = mypycify(
        [*MYPY_FLAGS, *sources], opt_level=optimization_level(), debug_level="0", separate=libraries(sources)
    )
    gcc_flags = GCC_FLAGS if has_c_compiler(GCC_FLAGS) else ()
    for module in modules:
        module.include_dirs = [path.replace(include_dir(), str(RUNTIME)) for path in module.include_dirs]
        module.extra_compile_args = [*module.extra_compile_args, *C_FLAGS]
        if optimization_level() == "1":
            module.extra_compile_args += ["-O2"] if module.name == ARITHMETIC_LIBRARY else gcc_flags
    # Slowest first, so that all cores stay busy until the end.
    return sorted(modules, key=lambda module: (module.name != ARITHMETIC_LIBRARY, -os.path.getsize(module.sources[0])))


class BuildWithoutLeftovers(build):
    """Keep modules of an earlier build out of the wheel. Only extensions that are still wanted are reused."""

    def finalize_options(self) -> None:
        self.build_base = f"build/O{optimization_level()}"
        super().finalize_options()

    def run(self) -> None:
        reusable = {Path(path) for path in self.get_finalized_command("build_ext").get_outputs()}
        for path in list(Path(self.build_lib).rglob("*")):
            if path.is_file() and path not in reusable:
                path.unlink()
        super().run()


class BuildExtensionsOrNone(build_ext):
    """Compile all extensions or none: a partly compiled package would not import."""

    def finalize_options(self) -> None:
        super().finalize_options()
        self.parallel = self.parallel or min(4, os.cpu_count() or 1)

    def build_extension(self, extension: Extension) -> None:
        names = [module.name for module in self.extensions if module.name.endswith("__mypyc")]
        if extension.name in names:
            number = names.index(extension.name) + 1
            package = extension.name.removeprefix("_ottla_").removesuffix("__mypyc")
            announce(f"compiling {package} ({number} of {len(names)})")
        super().build_extension(extension)

    def run(self) -> None:
        try:
            super().run()
        except Exception as error:  # the pure build works after any compiler or linker failure
            fall_back(f"the C compiler failed ({error})")
            for built in self.get_outputs():
                Path(built).unlink(missing_ok=True)
            self.extensions = []


# An installer runs this file twice: to learn `setup_requires`, and again, with those installed, to build.
is_compiled = will_compile()
setup(
    install_requires=requirements(is_compiled=is_compiled),
    setup_requires=list(COMPILER_REQUIREMENTS) if is_compiled else [],
    ext_modules=extensions() if is_compiled and IS_BUILDING else [],
    cmdclass={"build": BuildWithoutLeftovers, "build_ext": BuildExtensionsOrNone},
)
