"""Titles, missing headers and totals stop `produce --input csv`, and files that only resemble them load."""

import json
import re
from pathlib import Path

import pytest

from ottla.cli.common import input_lines
from tests.cli.harness import Ottla

PAYMENTS = "Day;Payee;Amount\n08.12.2025;rent;200\n05.12.2025;baker;-62,3\n"


@pytest.fixture
def load(ottla_broker, capsys, monkeypatch, tmp_path):
    """Return a function that loads a file or a pipe, and returns the result and all stored rows."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(input_lines, "START_SECONDS", 60)
    ottla_broker.create_topic("t", partitions=1)
    ottla = Ottla(capsys, monkeypatch)

    def produce(text, *words, is_piped=False):
        Path("in").write_bytes(text.encode())
        command = ("produce", "t", "-" if is_piped else "in", "-i", "csv", "-q", "-b", ottla_broker.address, *words)
        return ottla(*command, stdin=text.encode()), [json.loads(one.value) for one in ottla_broker.records("t")]

    return produce


@pytest.mark.parametrize("is_piped", [False, True])
@pytest.mark.parametrize(
    "title",
    [
        "Account;DE00 0000\nBalance;4.093,32\n",
        "Statement\nOf December\n\n",
        "Statement;;\n;;\n",
        "Account;Ann;DE00 0000\nBalance;EUR;4093\n",
        "Account;Ann;Giro;EUR\nBalance;1;2;3\n",
    ],
)
def test_the_advice_about_lines_above_the_header_loads_every_row_once(load, monkeypatch, title, is_piped):
    monkeypatch.setattr(input_lines, "CHUNK_BYTES", 20)
    refused, rows = load(title + PAYMENTS, is_piped=is_piped)
    assert (refused.code, rows, "--skip-records" in refused.err) == (1, [], False)
    done, rows = load(title + PAYMENTS, *re.search(r"--skip-lines \d+", refused.err)[0].split(), is_piped=is_piped)
    assert (done, [row["Payee"] for row in rows]) == ((0, "", ""), ["rent", "baker"])


@pytest.mark.parametrize(
    ("text", "words", "remedy"),
    [
        ("1,tea\n2,cake\n", "", "--columns"),
        ("tea,2024\ncake,2025\n", "", "--columns"),
        ("2026-05-04,tea\n2026-05-05,cake\n", "", "--columns"),
        ("ann,ann@example.com\nbob,bob@example.com\n", "", "--columns"),
        ("A-1,tea\nA-2,cake\n", "", "--columns"),
        ("2024,tea\n17,cake\n23,soup\n", "", "--columns"),
        ("4 Mar 2025,rent\n5 Apr 2025,baker\n", "", "--columns"),
        ("Report,Sales\nitem,cents\ntea,350\ncake,420\n", "", "--skip-lines 1"),
        ("Account,Checking\nBalance,100.00\nPayee,Value\nrent,5\nbaker,6\n", "", "--skip-lines 2"),
        ("Exported,2025-12-01\nname,city\nann,Rome\nbob,Oslo\n", "", "--skip-lines 1"),
        ("Konto;Giro\nStand;4,32 EUR\nBuchung;Wert\n08.12.2025;200 EUR\n05.12.2025;-6 EUR\n", "", "--skip-lines 2"),
        ("ann,paid\nbob,paid\neve,paid\n", "", "--columns"),
        ("time,depth\ns,m\n1,2\n3,4\n", "", "--skip-lines 2 --columns"),
        ("time,value\ns,m\n1,2\n3,4\n", "", "--skip-lines 2 --columns"),
        ("item,price\n,EUR\ntea,2\ncake,4\n", "", "--skip-lines 2 --columns"),
        ("item,price\ntea,3\n", "--columns a,b", "--skip-lines 1"),
    ],
)
def test_a_first_row_that_is_misjudged_stops_the_load(load, text, words, remedy):
    result, rows = load(text, *words.split())
    assert (result.code, rows, remedy in result.err) == (1, [], True)


@pytest.mark.parametrize(
    "text",
    [
        "item,cents\ntea,350\ncake,420\nTotal,770\n",
        "item;euros\ntea;1.000,50\ncake;4,20\nSumme;1.004,70\n\n",
        "item,euros\ntea,0.1\ncake,0.2\n,0.3\n",
        "day,cents\n2026-05-04,350\n2026-05-05,420\nGrand total,999\n",
        "day,cents\n2026-05-04,350\n2026-05-05,420\nClosing balance,999\n",
        "item,price\ntea,1.50 EUR\ncake,2.25 EUR\nTotal,3.75 EUR\n",
        "cents,item\n350,tea\n420,cake\n770,Total sales\n",
        "item,price\ntea,$5\nrefund,($2)\nTotal,$3\n",
        "item,price\ntea,5\ncake,n/a\nTotal,5\n",
        "item,share\ntea,40%\ncake,60%\nTotal of all,100%\n",
        "item,shop,cents\ntea,a,350\ncake,b,420\nTotal:,,999\n",
    ],
)
def test_a_last_row_of_totals_is_not_sent_unless_it_is_confirmed(load, monkeypatch, text):
    monkeypatch.setattr(input_lines, "CHUNK_BYTES", 7)
    result, rows = load(text)
    assert (result.code, rows, "line 4 looks like a row of totals" in result.err) == (1, [], True)
    result, rows = load(text, is_piped=True)
    assert (result.code, len(rows)) == (1, 2)
    result, rows = load(text, "--no-strict")
    assert (result.code, len(rows), result.err.count("totals")) == (0, 5, 1)


@pytest.mark.parametrize(
    "text",
    [
        "company,stations\nShell,350\nBP,420\nTotal,610\n",
        "id,title\n1,Alien\n2,Heat\n3,Total Recall\n",
        "id,function\n1,min\n2,max\n3,sum\n",
        "day,payee,cents\n2026-05-04,Shell,50\n2026-05-05,Total Energies,50\n",
        "id,company,note\n1,Shell,a\n2,BP,b\n3,Total,\n",
        "key,value\nsort,date\nlimit,10\n",
        "id,error\n1,error\n2,ok\n3,error\n",
        "date,25%,50%\n2026-05-04,1,2\n2026-05-05,3,4\n",
        "item,count\ntea,1\ncake,2\nsoup,3\n",
        "id,count,rest\n1,1,5\n2,2,6\n3,3,\n",
        "country,2024,2025\nCZ,5,6\nDE,7,8\n",
        "country,2026-05-04\nCZ,5\nDE,7\n",
        "item,cost\ntea,free\ncake,4\nsoup,5\n",
        "low,high\nn/a,unknown\n1,2\n3,4\n",
        "name,value\nname,Ann\nage,3\n",
        "q1,q2\nyes,no\nno,no\n",
        "a,b,c|d\n1,2,3\n",
        "item,cents\ntea,1\ncake,2\nTotal,3\n" + "soup,4\n" * 60,
        "",
    ],
)
def test_a_correct_file_loads_without_a_word(load, text):
    result, rows = load(text)
    assert (result, len(rows)) == ((0, "", ""), max(0, text.count("\n") - 1))


def test_a_row_that_is_held_back_as_totals_is_sent_in_its_place_if_others_follow(load, monkeypatch):
    monkeypatch.setattr(input_lines, "CHUNK_BYTES", 1)
    result, rows = load("item,n\n" + "tea,1\n" * 60 + "Total,60\ncake,2\n", is_piped=True)
    assert (result.code, [row["item"] for row in rows[-3:]]) == (0, ["tea", "Total", "cake"])
