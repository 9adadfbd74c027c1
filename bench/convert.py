"""Convert the public originals to the files that the benchmarks read.

    python -m bench.convert ~/Downloads/philly.csv ~/Downloads/latency.csv

Each original is recognised by its file name. The results go to INTERTIE_DATA, or else to `.data/`
in the checkout. docs/internals/benchmark-data.md says where to download the originals.
"""

import argparse
import ast
import csv
import gzip
import io
import json
import re
import sys
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from datetime import datetime
from pathlib import Path

from bench.datasets import DATA

Row = dict[str, object]

NODE_COLUMNS = ("sn", "cpu_milli", "memory_mib", "gpu", "model")
POD_COLUMNS = (
    *("cpu_milli", "memory_mib", "num_gpu", "gpu_milli", "gpu_spec", "qos", "pod_phase"),
    *("creation_time", "deletion_time", "scheduled_time"),
)
UNLISTED_COUNTRIES = {"newzealandnorth": "NZ", "westcentralus": "US"}
"""Regions that have round-trip times, but are not in cloud-regions-info 1.0.1."""
GPU_INSTANCES = {
    "Standard_NC4as_T4_v3": ("T4", 1),
    "Standard_NC6s_v3": ("V100-16", 1),
    "Standard_NC24s_v3": ("V100-16", 4),
    "Standard_ND40rs_v2": ("V100-32", 8),
    "Standard_NV36ads_A10_v5": ("A10", 1),
    "Standard_ND96asr_v4": ("A100-40", 8),
    "Standard_NC24ads_A100_v4": ("A100-80", 1),
    "Standard_NC48ads_A100_v4": ("A100-80", 2),
    "Standard_NC96ads_A100_v4": ("A100-80", 4),
    "Standard_ND96amsr_A100_v4": ("A100-80", 8),
    "Standard_NC40ads_H100_v5": ("H100-NVL", 1),
    "Standard_NC80adis_H100_v5": ("H100-NVL", 2),
    "Standard_ND96isr_H100_v5": ("H100", 8),
    "Standard_ND96isr_H200_v5": ("H200", 8),
    "Standard_ND128isr_NDR_GB200_v6": ("GB200", 4),
    "Standard_ND96isr_MI300X_v5": ("MI300X", 8),
}
"""The model and number of GPUs of each type that is the cheapest for its model in some region."""


def gavel_speeds(text: str) -> Iterator[Row]:
    """Yield each training's speed alone, which has the key `null`. The others are for pairs."""
    by_model = json.loads(text)
    for key in sorted(by_model["v100"], key=ast.literal_eval):
        job_type, gpus = ast.literal_eval(key)
        speeds = {
            f"{model}_steps_per_s": round(by_model[model][key]["null"], 5)
            for model in ("k80", "p100", "v100")
        }
        yield {"job_type": job_type, "num_gpus": gpus, **speeds}


def philly_jobs(text: str) -> Iterator[Row]:
    """Yield the jobs in the order of their submission, which the original does not have."""
    jobs = [(datetime.fromisoformat(row["timestamp"]), row) for row in _read_csv(text)]
    jobs.sort(key=lambda job: job[0])
    for submitted, row in jobs:
        yield {
            "submit_s": round((submitted - jobs[0][0]).total_seconds()),
            "duration_s": round(float(row["duration"])),
            "num_gpus": int(row["num_gpus"]),
            "vc": row["cluster"],
        }


def openb_nodes(text: str) -> Iterator[Row]:
    """Yield the nodes unchanged."""
    for row in _read_csv(text):
        yield {column: row[column] for column in NODE_COLUMNS}


def openb_pods(text: str) -> Iterator[Row]:
    """Yield the pods, with a number instead of a name."""
    for row in _read_csv(text):
        number = row["name"].removeprefix("openb-pod-")
        yield {"pod": number, **{column: row[column] for column in POD_COLUMNS}}


def azure_requests(text: str) -> Iterator[Row]:
    """Yield the requests, with their times in seconds since the first one."""
    requests = [(datetime.fromisoformat(row["TIMESTAMP"]), row) for row in _read_csv(text)]
    for arrived, row in requests:
        yield {
            "t_s": round((arrived - requests[0][0]).total_seconds(), 3),
            "context_tokens": int(row["ContextTokens"]),
            "generated_tokens": int(row["GeneratedTokens"]),
        }


def round_trip_times(text: str) -> Iterator[Row]:
    """Yield the cells of a matrix whose rows are sources. An empty cell was not measured."""
    for row in _read_csv(text):
        source = _region_name(row.pop("Source"))
        for destination, cell in row.items():
            if cell.strip():
                yield {
                    "cloud": "azure",
                    "src": source,
                    "dst": _region_name(destination),
                    "avg_or_p50_ms": int(cell),
                }


def countries(text: str) -> Iterator[Row]:
    """Yield the country of each region. The original has the ISO code only as a flag."""
    listed = {name: _country_code(region["flag"]) for name, region in json.loads(text).items()}
    for name, code in sorted((UNLISTED_COUNTRIES | listed).items()):
        yield {"cloud": "azure", "region": name, "country_iso2": code}


def gpu_prices(text: str) -> Iterator[Row]:
    """Yield the lowest price of each GPU model in each region, in USD per GPU and hour."""
    cheapest: dict[tuple[str, str], float] = {}
    for region, entries in re.findall(r'initialOnDemandPrices\["(\w+)"\][^{]*\{([^}]*)\}', text):
        for instance, price in re.findall(r'"([^"]+)":\s*([\d.]+),', entries):
            if instance in GPU_INSTANCES:
                model, count = GPU_INSTANCES[instance]
                per_gpu = float(price) / count
                cheapest[region, model] = min(per_gpu, cheapest.get((region, model), per_gpu))
    for (region, model), per_gpu in sorted(cheapest.items()):
        yield {
            "cloud": "azure",
            "region": region,
            "accelerator": model,
            "on_demand_per_accelerator_h": round(per_gpu, 6),
        }


def _read_csv(text: str) -> Iterator[dict[str, str]]:
    reader = csv.DictReader(io.StringIO(text))
    for row in reader:
        if None in row or None in row.values():
            message = f"line {reader.line_num} does not have one value for each column"
            raise ValueError(message)
        yield row


def _region_name(display_name: str) -> str:
    return display_name.lower().replace(" ", "")


def _country_code(flag: str) -> str:
    first = ord("\N{REGIONAL INDICATOR SYMBOL LETTER A}")
    return "".join(chr(ord("A") + ord(symbol) - first) for symbol in flag)


@dataclass(frozen=True, slots=True)
class Conversion:
    """How to make one file of the benchmarks."""

    target: str
    """The path below the data directory."""
    read: Callable[[str], Iterator[Row]]


CONVERSIONS = {
    "philly.csv": Conversion("traces/philly_jobs.csv.gz", philly_jobs),
    "openb_node_list_all_node.csv": Conversion(
        "traces/alibaba_gpu2023_openb_nodes.csv", openb_nodes
    ),
    "openb_pod_list_default.csv": Conversion(
        "traces/alibaba_gpu2023_openb_pods_default.csv.gz", openb_pods
    ),
    "AzureLLMInferenceTrace_conv.csv": Conversion(
        "traces/azure_llm2023_conv.csv.gz", azure_requests
    ),
    "latency.csv": Conversion("regions/rtt_ms.csv.gz", round_trip_times),
    "azure_regions.json": Conversion("residency/region_jurisdiction.csv", countries),
    "zz_generated.pricing.go": Conversion("prices/gpu_prices_by_region.csv", gpu_prices),
    "simulation_throughputs.json": Conversion("accelerators/gavel_throughputs.csv", gavel_speeds),
}
"""The conversion of each original, by its file name."""


def convert(original: Path, directory: Path) -> tuple[Path, int]:
    """Convert a downloaded data set. Return the new file below `directory`, and its row count.

    Raises:
        OSError: A file cannot be read or written.
        ValueError: The original has an unknown name or an unexpected format. Nothing is written.
    """
    if original.name not in CONVERSIONS:
        message = f"unknown file name; expected one of {', '.join(CONVERSIONS)}"
        raise ValueError(message)
    conversion = CONVERSIONS[original.name]
    try:
        rows = list(conversion.read(original.read_text(encoding="utf-8-sig")))
    except KeyError as missing:
        message = f"the field {missing} is missing; download the raw file"
        raise ValueError(message) from None
    if not rows:
        message = "no records found; download the raw file"
        raise ValueError(message)
    target = directory / conversion.target
    target.parent.mkdir(parents=True, exist_ok=True)
    open_target = gzip.open if target.suffix == ".gz" else open
    with open_target(target, "wt", encoding="utf-8", newline="") as file:
        writer = csv.DictWriter(file, list(rows[0]), lineterminator="\n")
        writer.writeheader()
        writer.writerows(rows)
    return target, len(rows)


def main() -> None:
    """Convert the files that the command line names."""
    formatter = argparse.RawDescriptionHelpFormatter
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=formatter)
    parser.add_argument("originals", nargs="+", type=Path, help=", ".join(CONVERSIONS))
    for original in parser.parse_args().originals:
        try:
            target, rows = convert(original, DATA)
        except (OSError, ValueError) as problem:
            sys.exit(f"{original}: {problem}")
        print(f"{target}: {rows} rows")


if __name__ == "__main__":
    main()
