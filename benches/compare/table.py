"""The Markdown table of two brokers."""
from brokers import cell, ratio


def value_of(result, key):
    for part in key.split(".", 1):
        result = result[part]
    return result


def table(scenarios, brokers, results):
    """Its lines; scenarios are {name: (description, anything, [(key of a result, unit, whether more is better)])}."""
    first, second = brokers
    yield f"| Scenario | Unit | {first.name} | {second.name} | Ratio |"
    yield "|---|---|---:|---:|---:|"
    for scenario, by_broker in results.items():
        description, _, measures = scenarios[scenario]
        for key, unit, more_is_better in measures:
            columns = [[value_of(result, key) for result in by_broker[broker.name]] for broker in brokers]
            yield f"| {description} | {unit} | {' | '.join(map(cell, columns))} | {ratio(*columns, more_is_better)} |"
