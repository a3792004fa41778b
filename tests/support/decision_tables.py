"""Tables that give a decision for each combination of facts. A cell lists values with `|`, or has `*` for all."""


def look_up(table, facts):
    """Return the result of the only row that matches."""
    (*fields, _), *rows = (line.split() for line in table.strip().splitlines())
    values = [str(getattr(facts, field)).rpartition(".")[2] for field in fields]
    (result,) = [
        result
        for *cells, result in rows
        if all(cell == "*" or value in cell.split("|") for cell, value in zip(cells, values, strict=True))
    ]
    return result
