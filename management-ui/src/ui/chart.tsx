// Lines over time, with a cursor that all charts of a page share, a sentence that says the same, and the numbers as a table.

import { useEffect, useRef, useState } from 'preact/hooks';
import uPlot from 'uplot';
import { clock, rate, short, span } from '../lib/format';
import { chartStep, type Line } from '../lib/history';
import { isDark, range } from '../lib/prefs';
import { withGaps } from '../lib/samples';

const HEIGHT = 168;
const sync = uPlot.sync('time');

const style = (name: string) => getComputedStyle(document.documentElement).getPropertyValue(name).trim();

function told(value: number | null | undefined, unit: string): string {
  if (value === null || value === undefined) return '–';
  return unit ? `${rate(value)}${unit}` : short(Math.round(value));
}

/** Steps between the lines of the scale: each is a number that its label shows as it is. */
const STEPS = [
  0.1,
  0.2,
  0.5,
  ...Array.from({ length: 12 }, (_, power) => [1, 2, 5].map((n) => n * 10 ** power)).flat(),
];

/** All lines on one time axis, which ends at the newest point. Without any the axis is there all the same. */
function aligned(lines: Line[]): uPlot.AlignedData {
  if (lines.every((line) => line.points.size === 0)) {
    const now = Math.floor(Date.now() / 1000);
    return [[now - range.value, now], ...lines.map(() => [null, null])];
  }
  const times = [...new Set(lines.flatMap((line) => [...line.points.keys()]))].sort((a, b) => a - b);
  const moments = withGaps(times, chartStep() * 1000);
  // A line ends at null, and passes over undefined.
  const valuesOf = (line: Line) => moments.map(({ time, isGap }) => (isGap ? null : line.points.get(time)));
  return [moments.map(({ time }) => time / 1000), ...lines.map(valuesOf)];
}

export function Chart({ title, lines }: { title: string; lines: Line[] }) {
  const holder = useRef<HTMLDivElement>(null);
  const plot = useRef<uPlot>(undefined);
  const [at, setAt] = useState<number | null>(null);
  const [isTable, setTable] = useState(false);
  const data = aligned(lines);
  const age = range.value;
  const dark = isDark.value;
  const shape = lines.map((line) => line.label).join();

  useEffect(() => {
    const element = holder.current;
    if (!element) return;
    const unit = lines[0]?.unit ?? '';
    const axis = { stroke: style('--muted'), font: '11px system-ui', ticks: { show: false } };
    const options: uPlot.Options = {
      width: element.clientWidth,
      height: HEIGHT,
      legend: { show: false },
      padding: [8, 22, 0, 0],
      cursor: { sync: { key: sync.key }, points: { size: 6 }, drag: { x: false, y: false }, y: false },
      scales: { y: { range: (_, __, top) => [0, top <= 1 ? 1 : top * 1.1] } },
      axes: [
        {
          ...axis,
          grid: { show: false },
          space: 70,
          size: 24,
          values: (_, times) => times.map((time) => clock(time * 1000).slice(0, age <= 600 ? 8 : 5)),
        },
        {
          ...axis,
          grid: { stroke: style('--line'), width: 1 },
          space: 36,
          size: 46,
          // There is no half message.
          incrs: unit === '' ? STEPS.filter((step) => step >= 1) : STEPS,
          values: (_, values) => values.map((value) => (value < 10 ? rate(value) : short(value))),
        },
      ],
      series: [
        {},
        ...lines.map(
          (line, index): uPlot.Series => ({
            stroke: style(line.color),
            width: 1.75,
            // Not told apart by colour alone.
            dash: [[], [], [2, 3]][index] ?? [],
            fill: unit === '' && index === 0 ? `${style(line.color)}22` : undefined,
            points: { show: false },
          }),
        ),
      ],
      hooks: { setCursor: [(self) => setAt(self.cursor.idx ?? null)] },
    };
    const made = new uPlot(options, data, element);
    plot.current = made;
    const observer = new ResizeObserver(() => made.setSize({ width: element.clientWidth, height: HEIGHT }));
    observer.observe(element);
    return () => {
      observer.disconnect();
      made.destroy();
    };
  }, [shape, dark, age]);
  useEffect(() => plot.current?.setData(data));

  const time = at === null ? undefined : data[0][at];
  return (
    <figure class="chart">
      <figcaption>
        <h3>{title}</h3>
        <span class="muted">{time === undefined ? '' : `at ${clock(time * 1000)}`}</span>
        <button type="button" class="quiet small" aria-expanded={isTable} onClick={() => setTable(!isTable)}>
          {isTable ? 'Hide the table' : 'Table'}
        </button>
        <ul class="legend">
          {lines.map((line, index) => (
            <li key={line.label}>
              <i style={{ borderColor: `var(${line.color})`, borderTopStyle: index === 2 ? 'dotted' : 'solid' }} />
              {line.label} <b>{told(at === null ? line.now : data[index + 1]?.[at], line.unit)}</b>
            </li>
          ))}
        </ul>
      </figcaption>
      <div ref={holder} class="plot" aria-hidden="true" />
      <p class="hidden">{sentence(title, lines)}</p>
      {isTable && <Numbers title={title} lines={lines} data={data} />}
    </figure>
  );
}

function sentence(title: string, lines: Line[]): string {
  const parts = lines.map((line) => {
    const values = [...line.points.values()];
    const [low, high] = [Math.min(...values, line.now), Math.max(...values, line.now)];
    return `${line.label} is ${told(line.now, line.unit)}, between ${told(low, line.unit)} and ${told(high, line.unit)}`;
  });
  return `${title} of the last ${span(range.value * 1000)}: ${parts.join('; ')}.`;
}

function Numbers({ title, lines, data }: { title: string; lines: Line[]; data: uPlot.AlignedData }) {
  const times = [...data[0]];
  const step = Math.max(1, Math.ceil(times.length / 12));
  const rows = [...times.keys()].filter((at) => (times.length - 1 - at) % step === 0);
  return (
    <table class="list">
      <caption class="hidden">{title}</caption>
      <thead>
        <tr>
          <th>Time</th>
          {lines.map((line) => (
            <th key={line.label} class="number">
              {line.label}
            </th>
          ))}
        </tr>
      </thead>
      <tbody>
        {rows.map((at) => (
          <tr key={times[at]}>
            <td class="first">{clock((times[at] ?? 0) * 1000)}</td>
            {lines.map((line, index) => (
              <td key={line.label} class="number on-phone" data-title={line.label}>
                {told(data[index + 1]?.[at], line.unit)}
              </td>
            ))}
          </tr>
        ))}
      </tbody>
    </table>
  );
}
