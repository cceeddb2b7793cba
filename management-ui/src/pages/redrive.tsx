// Dead letters on their way back: a dry run first, then a job with its pace and its log.

import { useEffect, useRef, useState } from 'preact/hooks';
import { type Action, at, post, run } from '../lib/api';
import { useApplications } from '../lib/applications';
import { count, plural, visible } from '../lib/format';
import { refresh, useLive } from '../lib/live';
import type { PeekFilter } from '../lib/peek';
import type { Consumer, Queue, Redrive } from '../lib/types';
import { ActionForm, Dialog, tellFailure } from '../ui/actions';
import { Ago, At, Box, Choice, Failed, inline, QueueName, readWhole, State, TextField, type Tone } from '../ui/parts';

type To = 'origin' | 'queue' | 'exchange';

export function RedriveDialog({
  queue,
  filter,
  onClose,
  after = onClose,
}: {
  queue: Queue;
  filter: PeekFilter;
  onClose: () => void;
  /** Once the messages are on their way. */
  after?: () => void;
}) {
  const [to, setTo] = useState<To>('origin');
  const [name, setName] = useState('');
  const [key, setKey] = useState('');
  const [rate, setRate] = useState('1000');
  const [limit, setLimit] = useState('');
  const target =
    to === 'origin'
      ? 'origin'
      : to === 'queue'
        ? { queue: name }
        : { exchange: name, ...(key && { routing_key: key }) };
  const pace = readWhole(rate, 1);
  const most = limit.trim() === '' ? {} : readWhole(limit, 1);
  const body = { to: target, filter, rate: pace.value, limit: most.value };
  const isWhole = (to === 'origin' || name !== '') && !pace.error && !most.error;
  const path = at`queues/${queue.vhost}/${queue.name}/redrive`;
  const cliTo =
    to === 'origin'
      ? []
      : to === 'queue'
        ? ['--to', name]
        : ['--exchange', name, ...(key ? ['--routing-key', key] : [])];
  const cliFilter = [
    ...(filter.routing_key ? ['--key', filter.routing_key] : []),
    ...(filter.headers ? ['--headers', JSON.stringify(filter.headers)] : []),
    ...(filter.body ? ['--body', filter.body] : []),
  ];
  const cliLimit = most.value === undefined ? [] : ['--limit', String(most.value)];
  const action: Action | undefined = isWhole
    ? {
        what: 'Sending dead letters back',
        method: 'POST',
        path,
        body,
        cli: [
          [
            'redrive',
            '--vhost',
            queue.vhost,
            ...cliTo,
            ...cliFilter,
            '--rate',
            String(body.rate),
            ...cliLimit,
            queue.name,
          ],
        ],
      }
    : undefined;
  const conditions = [
    ...(filter.routing_key ? [`${visible(filter.routing_key)} in the routing key`] : []),
    ...Object.entries(filter.headers ?? {}).map(([name, value]) =>
      value === null ? `the header ${visible(name)}` : `${visible(name)}: ${inline(value)}`,
    ),
    ...(filter.body ? [`${visible(filter.body)} in the body`] : []),
  ];
  return (
    <Dialog title="Send dead letters back" onClose={onClose} class="wide">
      <ActionForm action={action} verb="Send back" done="The messages are on their way" after={after}>
        <div class="columns">
          <div>
            <p>
              From <b>{visible(queue.name)}</b>
              {conditions.length === 0 ? ', all of them.' : ', those with'}
            </p>
            {conditions.length > 0 && (
              <ul class="effects">
                {conditions.map((condition) => (
                  <li key={condition}>
                    <code>{condition}</code>
                  </li>
                ))}
              </ul>
            )}
            <Choice
              label="To"
              value={to}
              onChange={(value) => setTo(value as To)}
              options={[
                ['origin', 'the queue in which each died'],
                ['queue', 'another queue'],
                ['exchange', 'an exchange'],
              ]}
            />
            {to !== 'origin' && (
              <TextField label={to === 'queue' ? 'Queue' : 'Exchange'} value={name} onInput={setName} required mono />
            )}
            {to === 'exchange' && (
              <TextField label="Routing key" value={key} onInput={setKey} placeholder="that of each message" mono />
            )}
            <div class="two">
              <TextField
                label="Messages a second"
                value={rate}
                onInput={setRate}
                inputMode="numeric"
                hint="So that consumers are not flooded."
                error={pace.error}
              />
              <TextField
                label="At most"
                value={limit}
                onInput={setLimit}
                placeholder="all"
                inputMode="numeric"
                hint="Messages in all."
                error={most.error}
              />
            </div>
          </div>
          <DryRun
            vhost={queue.vhost}
            path={isWhole ? path : undefined}
            body={JSON.stringify({ ...body, dry_run: true })}
          />
        </div>
      </ActionForm>
    </Dialog>
  );
}

function DryRun({ vhost, path, body }: { vhost: string; path: string | undefined; body: string }) {
  // With the question that it answers: another one may have been asked since.
  const [{ plan, asked }, setAnswer] = useState<{ plan?: Redrive; asked: string }>({ asked: '' });
  const [error, setError] = useState<Error>();
  useEffect(() => {
    setError(undefined);
    if (!path) return setAnswer({ asked: '' });
    const aborter = new AbortController();
    const timer = setTimeout(async () => {
      try {
        const options = { signal: aborter.signal, tried: 'Looking at what would go where' };
        setAnswer({ plan: await post<Redrive>(path, body, options), asked: body });
      } catch (error) {
        if (!aborter.signal.aborted) setError(error as Error);
      }
    }, 250);
    return () => {
      clearTimeout(timer);
      aborter.abort();
    };
  }, [path, body]);
  const names = plan?.queues.map((target) => target.queue) ?? [];
  const consumers = useConsumersOf(vhost, names);
  if (error) return <Failed error={error} />;
  if (!path || !plan) return <div class="preview muted">What would go where appears here.</div>;
  const sum = plan.queues.reduce((sum, target) => sum + target.count, 0);
  return (
    <div class={`preview ${asked === body ? '' : 'former'}`} aria-live="polite" aria-busy={asked !== body}>
      <h3>{sum === 0 ? 'Nothing would be sent' : `${plural(sum, 'message')} would go to`}</h3>
      <ul>
        {plan.queues.map((target) => (
          <li key={target.queue} class="split-line">
            <QueueName vhost={vhost} name={target.queue} />
            <b class="number">{count(target.count)}</b>
          </li>
        ))}
      </ul>
      {consumers.length > 0 && sum > 0 && (
        <p>
          <State tone="warn">Still consuming there</State> {consumers.map(visible).join(', ')}. What is rejected again
          comes back as a dead letter: mend the cause first.
        </p>
      )}
      {plan.skipped > 0 && <p class="muted">{count(plan.skipped)} others stay.</p>}
      {plan.failed > 0 && <p class="muted">{count(plan.failed)} stay because nothing takes them.</p>}
      {plan.log.slice(-3).map((line) => (
        <p key={`${line.at} ${line.text}`} class="muted">
          {visible(line.text)}
        </p>
      ))}
    </div>
  );
}

/** Who consumes from some queues: the applications, each once. */
function useConsumersOf(vhost: string, queues: string[]): string[] {
  const consumers = useLive<Consumer[]>(queues.length ? at`consumers/${vhost}` : null).data ?? [];
  const applications = useApplications(queues.length > 0);
  const own = consumers.filter((consumer) => queues.includes(consumer.queue.name));
  return [
    ...new Set(
      own.map((consumer) => applications.get(consumer.channel_details.connection_name) ?? consumer.consumer_tag),
    ),
  ];
}

const STATES: Record<Redrive['state'], [Tone, string]> = {
  running: ['good', 'Running'],
  paused: ['warn', 'Paused'],
  done: ['calm', 'Done'],
  cancelled: ['calm', 'Cancelled'],
  failed: ['bad', 'Failed'],
  dry_run: ['calm', 'Dry run'],
};

const target = (to: Redrive['to']) =>
  to === 'origin' ? 'where each died' : 'queue' in to ? visible(to.queue) : `exchange ${visible(to.exchange)}`;

export function RedriveJobs() {
  const { data: jobs, error } = useLive<Redrive[]>('redrives');
  const ended = jobs
    ?.filter((job) => job.ended)
    .map((job) => job.id)
    .join();
  const before = useRef<string>(undefined);
  useEffect(() => {
    // A job has emptied a queue and filled others.
    if (before.current !== undefined && ended !== before.current) refresh();
    before.current = ended;
  }, [ended]);
  if (error && !jobs) return <Failed error={error} />;
  if (!jobs?.length) return null;
  const shown = jobs.filter((job, at) => at < 5 || job.state === 'running' || job.state === 'paused');
  return (
    <Box title="Sent back">
      <ul class="jobs">
        {shown.map((job) => (
          <Job key={job.id} job={job} />
        ))}
      </ul>
    </Box>
  );
}

function Job({ job }: { job: Redrive }) {
  const [tone, word] = STATES[job.state];
  const isOpen = job.state === 'running' || job.state === 'paused';
  const change = (state: string, said: string) => async () => {
    try {
      await run({ what: `${said} job ${job.id}`, method: 'PUT', path: at`redrives/${job.id}`, body: { state } });
      refresh('redrives');
    } catch (error) {
      tellFailure((error as Error).message);
    }
  };
  return (
    <li>
      <State tone={tone}>{word}</State>
      <span>
        <b>{count(job.moved)}</b>
        {job.limit ? ` of ${count(job.limit)}` : ''} from <QueueName vhost={job.vhost} name={job.queue} /> to{' '}
        {target(job.to)}
        {job.failed > 0 && ' '}
        {job.failed > 0 && <State tone="warn">{count(job.failed)} could not go</State>}
      </span>
      <span class="muted">
        by {visible(job.user)}, {job.ended ? <Ago time={job.ended} /> : <Ago time={job.started} />} ago
      </span>
      {isOpen && (
        <span class="actions">
          {job.state === 'running' ? (
            <button type="button" class="small" onClick={change('paused', 'Pausing')}>
              Pause
            </button>
          ) : (
            <button type="button" class="small" onClick={change('running', 'Resuming')}>
              Resume
            </button>
          )}
          <button type="button" class="small" onClick={change('cancelled', 'Cancelling')}>
            Cancel
          </button>
        </span>
      )}
      <details>
        <summary class="muted">Log</summary>
        <ol>
          {job.log.slice(-50).map((line) => (
            <li key={`${line.at} ${line.text}`}>
              <At time={line.at} /> {visible(line.text)}
            </li>
          ))}
        </ol>
      </details>
    </li>
  );
}
