import json

import pytest

from ottla.cli.main import main
from tests.cli.json_shapes import misfit
from tools.reference.json_shapes import SHAPES


@pytest.fixture
def tool(cluster_settings, capsys):
    """Runs `ottla cluster VERB --json`. Returns its document, checked against the reference, or else its error."""

    def run(verb, *words, code=0):
        capsys.readouterr()
        settings = [f"-o{name}={value}" for name, value in cluster_settings.items()]
        with pytest.raises(SystemExit) as ended:
            main(["cluster", verb, "--json", *settings, *map(str, words)])
        out, err = capsys.readouterr()
        assert (ended.value.code or 0) == code, out + err
        if not out:
            assert err.count("\n") == 1, err
            return err
        assert misfit(SHAPES[f"cluster {verb}"], json.loads(out)) is None
        return json.loads(out)

    return run


@pytest.fixture
def sql(postgres, database_url):
    return lambda statement: postgres.sql(f"set search_path = ottla; {statement}", database_url)
