"""Parses metrics with Prometheus' own parser. The arguments are a page in the older format, and one in that of OpenMetrics.

Prints the names of the samples that both pages have."""
import sys

from prometheus_client import parser
from prometheus_client.openmetrics import parser as open_parser


def names(module, page):
    return {sample.name for family in module.text_string_to_metric_families(page) for sample in family.samples}


plain = names(parser, sys.argv[1])
for name in names(open_parser, sys.argv[2]):
    # For the older format, the parser adds `_total` to the names of counters. Prometheus does not.
    if name in plain or f"{name}_total" in plain:
        print(name)
