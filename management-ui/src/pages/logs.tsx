// The broker's log as it is written.

import { signal } from '@preact/signals';
import { useLayoutEffect, useRef } from 'preact/hooks';
import { at } from '../lib/api';
import { count, visible } from '../lib/format';
import { isPaused, useLive } from '../lib/live';
import { place, setQuery } from '../lib/router';
import { may } from '../lib/session';
import { NotAllowed } from '../ui/actions';
import { Empty, Part, Segments } from '../ui/parts';
import { useChosenNode } from './cluster';
import { download } from './queues';

const LINES = 1_000;
const LEVELS = ['error', 'warn', 'info', 'debug'] as const;
type Level = (typeof LEVELS)[number];
const level = signal<Level>('debug');

function levelOf(line: string): Level {
  const found = /\b(ERROR|WARN|INFO|DEBUG)\b|"level":"(\w+)"/i.exec(line.slice(0, 200));
  const name = (found?.[1] ?? found?.[2] ?? 'info').toLowerCase();
  return LEVELS.find((level) => level === name) ?? 'info';
}

export function LogsPage() {
  const isAllowed = may.administrate.value;
  const { node, choice } = useChosenNode();
  const path = `warren/log_tail?lines=${LINES}${node ? at`&node=${node}` : ''}`;
  const live = useLive<{ lines: string[] }>(isAllowed ? path : null);
  return (
    <>
      <header class="page-head">
        <h1>Logs</h1>
        {isAllowed && choice}
      </header>
      {!isAllowed ? (
        <NotAllowed needs="administrator" />
      ) : live.error?.status === 400 ? (
        <Empty title="Nothing can be shown until log.file is set">
          <p>
            The log goes to the standard error of the process. With a file in the configuration it can be read here:
          </p>
          <pre>{'[log]\nfile = "/var/log/warren/warren.log"'}</pre>
        </Empty>
      ) : (
        <Part live={live}>{({ lines }) => <Lines lines={lines} />}</Part>
      )}
    </>
  );
}

function Lines({ lines }: { lines: string[] }) {
  const text = place.value.query.find ?? '';
  const wanted = text.toLowerCase();
  const most = LEVELS.indexOf(level.value);
  const shown = lines.filter((line) => LEVELS.indexOf(levelOf(line)) <= most && line.toLowerCase().includes(wanted));
  const box = useRef<HTMLOListElement>(null);
  const isAtEnd = useRef(true);
  // New lines come into sight unless the user has gone up to read.
  useLayoutEffect(() => {
    if (isAtEnd.current) box.current?.scrollTo(0, box.current.scrollHeight);
  });
  return (
    <>
      <div class="table-tools">
        <div class="filter">
          <input
            type="search"
            aria-label="Filter lines"
            placeholder="Text in the line, such as the name of a queue"
            value={text}
            onInput={(event) => setQuery({ find: event.currentTarget.value })}
          />
        </div>
        <Segments
          label="Minimum level"
          value={level.value}
          options={[
            ['error', 'Errors'],
            ['warn', 'Warnings'],
            ['info', 'Info'],
            ['debug', 'All'],
          ]}
          onChange={(value) => (level.value = value)}
        />
        <button type="button" onClick={() => (isPaused.value = !isPaused.value)}>
          {isPaused.value ? 'Resume' : 'Pause'}
        </button>
        <button type="button" onClick={() => download('warren.log', shown.join('\n'))}>
          Download
        </button>
        <span class="muted table-count">
          {count(shown.length)} of the last {count(lines.length)} lines
        </span>
      </div>
      <ol
        class="log"
        ref={box}
        // biome-ignore lint/a11y/noNoninteractiveTabindex: a part that scrolls must be reached by keys.
        tabIndex={0}
        aria-label="Lines of the log"
        onScroll={(event) => {
          const { scrollTop, scrollHeight, clientHeight } = event.currentTarget;
          isAtEnd.current = scrollHeight - scrollTop - clientHeight < 40;
        }}
      >
        {shown.map((line, at) => (
          <li key={at} class={levelOf(line)}>
            {visible(line)}
          </li>
        ))}
      </ol>
      {shown.length === 0 && <Empty title="No line matches" />}
    </>
  );
}
