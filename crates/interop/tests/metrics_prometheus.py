"""Parses metrics from the standard input with Prometheus' own parser. The argument is the format, `open` or `plain`.

Prints the name, the labels and the value of each sample as JSON."""
import json
import sys

from prometheus_client import parser
from prometheus_client.openmetrics import parser as open_parser

text = sys.stdin.read()
read = {"open": open_parser.text_string_to_metric_families, "plain": parser.text_string_to_metric_families}[sys.argv[1]]
json.dump([[sample.name, sample.labels, sample.value] for family in read(text) for sample in family.samples], sys.stdout)
