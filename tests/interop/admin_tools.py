"""Kafka's administration tools on one broker."""

from tests.interop.clients.scripts import run_script, script_output


class Tools:
    """Kafka's tools on one broker."""

    def __init__(self, address: str) -> None:
        self.address = address

    def __call__(self, tool: str, *arguments: str) -> str:
        """Run a tool that must succeed, and return its standard output."""
        where = ["--bootstrap-server", self.address]
        if tool == "kafka-cluster":  # takes it behind its verb, all others in front of it
            where, arguments = [arguments[0], *where], arguments[1:]
        return script_output(tool, *where, *arguments)

    def fails(self, tool: str, *arguments: str) -> str:
        """Run a tool that must fail, and return all its output."""
        code, *streams = run_script(tool, "--bootstrap-server", self.address, *arguments)
        assert code == 1, streams
        return "".join(streams)

    def configs(self, *arguments: str) -> str:
        return self("kafka-configs", *arguments)
