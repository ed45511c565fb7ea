"""Draws ratios as an SVG grid of bar charts on a logarithmic scale."""

import math
import statistics
from xml.sax.saxutils import escape

LABEL_WIDTH, PLOT_WIDTH, VALUE_WIDTH, GAP, ROW_HEIGHT, HEADER_HEIGHT = 220, 180, 44, 24, 18, 62
WIN_COLOR, LOSS_COLOR, GRID_COLOR, TEXT_COLOR = "#2b6cb0", "#c2410c", "#dddddd", "#222222"
# The scale, as powers of two. Bars beyond it are cut off.
MIN_EXPONENT, MAX_EXPONENT = -2, 4


def text(x, y, content, anchor="start", weight="normal", size=12):
    style = f'text-anchor="{anchor}" font-weight="{weight}" font-size="{size}" fill="{TEXT_COLOR}"'
    return f'<text x="{x:.0f}" y="{y:.0f}" {style}>{escape(content)}</text>'


def rectangle(left, right, top, height, color):
    return f'<rect x="{left:.1f}" y="{top:.1f}" width="{max(right - left, 1):.1f}" height="{height}" fill="{color}"/>'


def draw_panel(left, top, title, rows):
    """Yields the elements of one chart. Each row is a list of ratios, which may be empty."""

    def position(ratio):
        exponent = min(math.log2(max(ratio, 2**MIN_EXPONENT)), MAX_EXPONENT)
        return left + PLOT_WIDTH * (exponent - MIN_EXPONENT) / (MAX_EXPONENT - MIN_EXPONENT)

    yield text(left, top - 8, title, weight="bold")
    height = ROW_HEIGHT * len(rows)
    for exponent in range(MIN_EXPONENT, MAX_EXPONENT + 1):
        x = position(2**exponent)
        yield rectangle(x, x, top, height, GRID_COLOR if exponent else TEXT_COLOR)
        yield text(x, top + height + 13, f"{2**exponent:g}", "middle", size=10)
    for index, ratios in enumerate(rows):
        if ratios:
            y, median = top + index * ROW_HEIGHT, statistics.median(ratios)
            color, weight = (LOSS_COLOR, "bold") if median < 1 else (WIN_COLOR, "normal")
            yield rectangle(*sorted((position(1), position(median))), y + 3, ROW_HEIGHT - 6, color)
            yield rectangle(position(min(ratios)), position(max(ratios)), y + ROW_HEIGHT / 2 - 1, 2, TEXT_COLOR)
            yield text(left + PLOT_WIDTH + VALUE_WIDTH, y + 13, f"{median:.2f}", "end", weight)


def draw_chart(title, labels, grid):
    """Returns the SVG. `grid` has lines of panels; a panel is a title and one list of ratios per label."""
    panel_width, panel_height = PLOT_WIDTH + VALUE_WIDTH + GAP, ROW_HEIGHT * len(labels) + 56
    width = LABEL_WIDTH + panel_width * max(2, *map(len, grid))
    height = HEADER_HEIGHT + panel_height * len(grid)
    elements = [
        rectangle(0, width, 0, height, "#ffffff"),
        text(12, 24, title, weight="bold", size=15),
        text(12, 43, "Bars are medians and lines are ranges of the rounds. Bars to the left of 1 are losses."),
    ]
    for line, panels in enumerate(grid):
        top = HEADER_HEIGHT + line * panel_height + 22
        elements += [text(12, top + index * ROW_HEIGHT + 13, label) for index, label in enumerate(labels)]
        for column, panel in enumerate(panels):
            elements += draw_panel(LABEL_WIDTH + column * panel_width, top, *panel)
    size = f'width="{width}" height="{height}" viewBox="0 0 {width} {height}"'
    root = f'<svg xmlns="http://www.w3.org/2000/svg" {size} font-family="Helvetica, Arial, sans-serif" role="img">'
    return "\n".join([root, f"<title>{escape(title)}</title>", *elements, "</svg>\n"])
