"""Runs `helm template`, whose path and arguments are given, and checks the manifests against Kubernetes' schemas. Prints them as a
JSON array. Secrets have readable texts there, as in `stringData`."""
import base64
import functools
import json
import subprocess
import sys

import kubernetes_validate
import yaml

# The oldest and the newest version for which the chart is made.
VERSIONS = ["1.27", "1.37"]

# It would parse all definitions again for each manifest.
kubernetes_validate.utils.schema_contents = functools.cache(kubernetes_validate.utils.schema_contents)

rendered = subprocess.run(sys.argv[1:], capture_output=True, text=True)
if rendered.returncode != 0:
    sys.exit(rendered.stderr)
documents = [document for document in yaml.load_all(rendered.stdout, yaml.CSafeLoader) if document]
for document in documents:
    # The Prometheus Operator defines this kind.
    for version in VERSIONS if document["kind"] != "ServiceMonitor" else []:
        try:
            kubernetes_validate.validate(document, version, strict=True)
        except kubernetes_validate.ValidationError as error:
            place = f"{document['kind']} {document['metadata']['name']}: {'.'.join(map(str, error.path))}"
            sys.exit(f"Kubernetes {version} refuses {place}: {error.message}")
    if document["kind"] == "Secret":
        document["stringData"] = {key: base64.b64decode(text).decode() for key, text in document["data"].items()}
json.dump(documents, sys.stdout)
