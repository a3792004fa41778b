"""Record the golden files again from the Kafka in HOME, and print what changed.

python -m tools.golden HOME [--check] [--only messages|behaviour]
"""

import argparse
import sys
from pathlib import Path

from tools.golden.behaviour import record_behaviour
from tools.golden.files import Folder
from tools.golden.messages import record_messages

GOLDEN = Path(__file__).parents[2] / "tests" / "golden"
RECORDERS = {"messages": record_messages, "behaviour": record_behaviour}


def main() -> int:
    parser = argparse.ArgumentParser(usage=__doc__)
    parser.add_argument("home", type=Path, help="a Kafka that tools/kafka-home installed")
    parser.add_argument("--check", action="store_true", help="write nothing, and exit with 1 if anything differs")
    parser.add_argument("--only", choices=RECORDERS)
    options = parser.parse_args()
    changes = 0
    for name in [options.only] if options.only else RECORDERS:
        print(f"ottla: recording {name}", file=sys.stderr)
        for line in RECORDERS[name](options.home.resolve(), Folder(GOLDEN / name, is_read_only=options.check)):
            print(line, flush=True)
            changes += 1
    print(f"ottla: {changes} differences from the committed recordings", file=sys.stderr)
    return int(options.check and changes > 0)


if __name__ == "__main__":
    sys.exit(main())
