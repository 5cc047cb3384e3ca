"""Checks that printed ratios agree with their cells. In tests/: python3 -m unittest benchmarks.test_ratios"""

import contextlib
import io
import re
import unittest
from pathlib import Path

from .case import Run
from .load import Figures
from .pages import PERFORMANCE, ROOT

NUMBER = r"\d[\d,]*(?:\.\d+)?"


def bounds(number):
    """Returns the least and the greatest value that are printed as this number."""
    half = 0.5 / 10 ** len(number.partition(".")[2])
    value = float(number.replace(",", ""))
    return value - half, value + half


def operands(heads, cells, column):
    """Returns the two numbers whose quotient a column has, or None if it has no ratio."""
    head, before = heads[column], " | ".join(cells[1:column])
    if head.startswith("ratio to "):
        before = f"{cells[heads.index(head.removeprefix('ratio to '))]} | {cells[heads.index('Caskade')]}"
    elif head not in ("CPU", "throughput", "ratio"):
        return None
    unit = " µs" if head == "CPU" else "(?:/s| ms)"
    theirs, *_, ours = re.findall(f"({NUMBER}){unit}", before)
    return ours, theirs


def verdicts(page):
    """Yields each row with a ratio, once for each of its ratios, and whether that agrees with the cells."""
    for table in re.findall(r"(?m)(?:^\|.*\n)+", page):
        heads, _rule, *rows = ([cell.strip() for cell in line[1:-1].split("|")] for line in table.splitlines())
        for cells in rows:
            for column, cell in enumerate(cells):
                if pair := operands(heads, cells, column):
                    ours, theirs, ratio = map(bounds, (*pair, cell))
                    yield " | ".join(cells), ours[0] / theirs[1] <= ratio[1] and ratio[0] <= ours[1] / theirs[0]


class Ratios(unittest.TestCase):
    def test_each_ratio_of_the_manual_agrees_with_its_cells(self):
        rows = list(verdicts((ROOT / PERFORMANCE).read_text(encoding="utf-8")))
        self.assertGreater(len(rows), 50)
        self.assertEqual([row for row, agrees in rows if not agrees], [])

    def test_ratio_that_differs_from_its_cells_is_found(self):
        page = "| | Redis | Caskade | CPU | throughput |\n|-|\n| SET | 14.5 µs, 48,603/s | 26.2 µs, 28,798/s | {} |\n"
        for ratios, expected in (("1.81 | 0.59", [1, 1]), ("1.27 | 0.59", [0, 1]), ("1.81 | 0.60", [1, 0])):
            self.assertEqual([agrees for _row, agrees in verdicts(page.format(ratios))], expected)

    def test_row_has_the_cells_of_the_round_with_the_median_ratio(self):
        run = Run(contextlib.ExitStack(), Path(), None, "", 1)
        rates = (100, 90), (200, 100), (50, 40)
        with contextlib.redirect_stdout(io.StringIO()):
            ratio = run.ratios("SET", [(Figures(2, theirs), Figures(ours, ours)) for theirs, ours in rates])
        self.assertEqual((ratio, run.lines), (0.8, ["| SET | 2.0 µs, 50/s | 40.0 µs, 40/s | 20.00 | 0.80 |"]))
