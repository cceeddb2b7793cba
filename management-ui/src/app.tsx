// The frame of all pages: menu, state of the connection, keys, and the page that the address names.

import { signal } from '@preact/signals';
import { useEffect, useLayoutEffect } from 'preact/hooks';
import { noLeader } from './lib/api';
import { useAttention } from './lib/attention';
import { clock, span } from './lib/format';
import { connection, heardAt, isPaused, retryNow, useLive } from './lib/live';
import { useAway, useNodes } from './lib/nodes';
import { leave } from './lib/oauth';
import { RANGES, range, type Theme, theme, vhost } from './lib/prefs';
import { go, link, place } from './lib/router';
import { idleMinutes, may, session, signOutAfter } from './lib/session';
import type { Vhost } from './lib/types';
import { AccessPage } from './pages/access';
import { ApiPage } from './pages/api';
import { ClientsPage } from './pages/clients';
import { DeadLettersPage } from './pages/dead-letters';
import { DefinitionsPage } from './pages/definitions';
import { ExchangePage } from './pages/exchange';
import { ExchangesPage } from './pages/exchanges';
import { LeaderlessPage } from './pages/leaderless';
import { LogsPage } from './pages/logs';
import { NodePage } from './pages/node';
import { NowPage } from './pages/now';
import { PoliciesPage } from './pages/policies';
import { QueuePage } from './pages/queue';
import { QueuesPage } from './pages/queues';
import { SettingsPage } from './pages/settings';
import { Brand, SignIn } from './pages/signin';
import { TopologyPage } from './pages/topology';
import { NoVhost, useSeesNothing } from './pages/unseen';
import { DangerDialog, Dialog, Menu, Notice } from './ui/actions';
import { Icon } from './ui/icon';
import { PAGES, type PageEntry, usePages } from './ui/pages';
import { isPaletteOpen, Palette } from './ui/palette';
import { Box, Choice, Empty, Segments } from './ui/parts';
import { isForPage } from './ui/table';

const isHelpOpen = signal(false);

export function App() {
  if (!session.value) return <SignIn />;
  return <Signed key={session.value.name} />;
}

function Signed() {
  useShortcuts();
  const { page, names } = place.value;
  const title = usePages().find((entry) => entry.id === page)?.title ?? 'Warren';
  useEffect(() => {
    document.title = [names.at(-1), title, 'Warren'].filter(Boolean).join(' · ');
  }, [names, title]);
  return (
    <div class="app">
      <button type="button" class="skip" onClick={() => document.getElementById('main')?.focus()}>
        To the content
      </button>
      <Side />
      <main id="main" tabIndex={-1} class={connection.value.state === 'lost' ? 'lost' : ''}>
        <LostBanner />
        <LeaderlessBanner />
        <Box key={`${page}/${names.join('/')}`} class="page">
          <Current />
        </Box>
      </main>
      <Notice />
      <Palette />
      <DangerDialog />
      {isHelpOpen.value && <Help />}
    </div>
  );
}

/** Pages about what is in virtual hosts alone. */
const IN_VHOSTS = new Set(['queues', 'dead-letters', 'exchanges', 'topology', 'clients', 'policies']);
/** Pages that need nothing but definitions, or the node that is asked. */
const WITHOUT_LEADER = new Set(['policies', 'access', 'definitions', 'logs', 'settings', 'api']);

function Current() {
  const { page, names } = place.value;
  const [first, second] = names;
  const seesNothing = useSeesNothing();
  if (noLeader.value !== null && !WITHOUT_LEADER.has(page)) return <LeaderlessPage why={noLeader.value} />;
  if (seesNothing && IN_VHOSTS.has(page)) return <NoVhost />;
  switch (page) {
    case 'now':
      return <NowPage />;
    case 'queues':
      return first !== undefined && second !== undefined ? <QueuePage vhost={first} name={second} /> : <QueuesPage />;
    case 'exchanges':
      return first !== undefined && second !== undefined ? (
        <ExchangePage vhost={first} name={second} />
      ) : (
        <ExchangesPage />
      );
    case 'dead-letters':
      return <DeadLettersPage />;
    case 'topology':
      return <TopologyPage />;
    case 'clients':
      return <ClientsPage />;
    case 'policies':
      return <PoliciesPage />;
    case 'access':
      return <AccessPage />;
    case 'definitions':
      return <DefinitionsPage />;
    case 'node':
      return <NodePage />;
    case 'logs':
      return <LogsPage />;
    case 'settings':
      return <SettingsPage />;
    case 'api':
      return <ApiPage />;
    default:
      return (
        <Empty title={`There is no page “${page}”`}>
          <p>
            The address may be of another interface. <a href={link('now')}>See how the broker is</a>, or press{' '}
            <kbd>/</kbd> to find anything.
          </p>
        </Empty>
      );
  }
}

// The menu -----------------------------------------------------------------------------------------------------------

function Side() {
  const attention = useAttention().data;
  const urgent = attention ? attention.critical + attention.warning : 0;
  const groups = [...new Set(PAGES.map((page) => page.group))];
  return (
    <div class="side">
      <div class="side-head">
        <a href={link('now')} class="brand-link">
          <Brand />
        </a>
        <button type="button" class="find" onClick={() => (isPaletteOpen.value = true)} aria-label="Find anything">
          <Icon name="search" />
          <span>Find anything</span>
          <kbd>/</kbd>
        </button>
        <Menu label={<Icon name="menu" />} title="Menu" class="phone-menu right">
          <Pages urgent={urgent} groups={groups} />
          <VhostChoice />
          <UserMenu />
        </Menu>
      </div>
      <nav aria-label="Pages" class="pages">
        <Pages urgent={urgent} groups={groups} />
      </nav>
      <div class="side-foot">
        <VhostChoice />
        <Liveness />
        <Menu
          class="up"
          label={
            <>
              <Icon name="user" />
              <span class="name">{session.value?.name}</span>
            </>
          }
          title={`${session.value?.name}: settings of this page`}
        >
          <UserMenu />
        </Menu>
      </div>
    </div>
  );
}

function Pages({ urgent, groups }: { urgent: number; groups: string[] }) {
  const pages = usePages();
  const away = useAway().length;
  const lacks = (needs?: string) =>
    (needs === 'administrator' && !may.administrate.value) || (needs === 'monitoring' && !may.monitor.value);
  const close = (event: Event) => {
    const menu = (event.currentTarget as HTMLElement).closest('details');
    if (menu) menu.open = false;
  };
  return (
    <>
      {groups.map((group) => (
        <ul key={group} aria-label={group || 'Overview'}>
          {group && (
            <li class="group" aria-hidden="true">
              {group}
            </li>
          )}
          {pages
            .filter((page) => page.group === group)
            .map((page) => (
              <li key={page.id}>
                <a
                  href={link(page.id)}
                  aria-current={place.value.page === page.id ? 'page' : undefined}
                  class={lacks(page.needs) ? 'lacks' : ''}
                  title={lacks(page.needs) ? `Needs the tag ${page.needs}` : undefined}
                  onClick={close}
                >
                  <Icon name={page.icon} />
                  {page.title}
                  {page.id === 'now' && <Urgent many={urgent} what="need attention" />}
                  {page.id === 'node' && <Urgent many={away} what="away" />}
                </a>
              </li>
            ))}
        </ul>
      ))}
    </>
  );
}

const Urgent = ({ many, what }: { many: number; what: string }) =>
  many > 0 ? (
    <span class="urgent">
      {many}
      <span class="hidden"> {what}</span>
    </span>
  ) : null;

/** Lists can be limited to one virtual host; where there is one alone there is nothing to choose. */
function VhostChoice() {
  const vhosts = useLive<Vhost[]>('vhosts?columns=name&disable_stats=true').data ?? [];
  if (vhosts.length < 2 && !vhost.value) return null;
  const names = vhosts.map((item) => item.name);
  if (vhost.value && !names.includes(vhost.value)) names.push(vhost.value);
  return (
    <Choice
      label="Virtual host"
      value={vhost.value}
      options={[['', 'All'], ...names.map((name) => [name, name] as const)]}
      onChange={(value) => (vhost.value = value)}
    />
  );
}

function Liveness() {
  const state = connection.value.state;
  const word = { live: 'Live', paused: 'Paused', lost: 'No connection' }[state];
  return (
    <button
      type="button"
      class={`liveness ${state}`}
      onClick={() => (isPaused.value = !isPaused.value)}
      title={state === 'paused' ? 'Resume (p)' : 'Pause live values (p)'}
    >
      <i aria-hidden="true" />
      {word}
      {state === 'paused' && heardAt.value > 0 && <span class="muted"> since {clock(heardAt.value)}</span>}
    </button>
  );
}

const THEMES: [Theme, string][] = [
  ['system', 'System'],
  ['light', 'Light'],
  ['dark', 'Dark'],
];

function UserMenu() {
  return (
    <div class="user-menu">
      <p>
        <b class="name">{session.value?.name}</b>
        <span class="muted">{session.value?.tags.join(', ')}</span>
      </p>
      <Segments label="Colours" value={theme.value} options={THEMES} onChange={(value) => (theme.value = value)} />
      <Choice
        label="Sign out when idle for"
        value={String(idleMinutes.value)}
        options={[
          ['15', '15 minutes'],
          ['60', 'an hour'],
          ['480', '8 hours'],
          ['0', 'never'],
        ]}
        onChange={(value) => signOutAfter(Number(value))}
      />
      <div class="row">
        <button type="button" onClick={() => (isHelpOpen.value = true)}>
          Keys
        </button>
        <button type="button" onClick={() => leave()}>
          Sign out
        </button>
      </div>
    </div>
  );
}

/** The broker is gone: what was last seen stays on the page. */
function LostBanner() {
  const state = connection.value;
  const nodes = useNodes().data ?? [];
  if (state.state !== 'lost') return null;
  return (
    <div class="banner" role="alert">
      <strong>The broker does not answer.</strong>
      <span>
        {heardAt.value > 0 ? `What you see is from ${clock(heardAt.value)}. ` : ''}
        Trying again every {span(Math.max(1000, state.retryAt - Date.now()))}.
      </span>
      {nodes.length > 1 && <span>The other nodes of the cluster have this page, too.</span>}
      <button type="button" onClick={retryNow}>
        Try now
      </button>
    </div>
  );
}

function LeaderlessBanner() {
  if (noLeader.value === null || connection.value.state === 'lost') return null;
  return (
    <div class="banner" role="alert">
      <strong>No messages go in or out here, and nothing can be changed.</strong>
      <span>What you see is what one node knows by itself, and may be out of date.</span>
    </div>
  );
}

// Keys ---------------------------------------------------------------------------------------------------------------

const keys = (pages: PageEntry[]): [string, string][] => [
  ['/  or  Ctrl K', 'find anything; “purge jobs” works too'],
  ['g n, g q, g e …', `go to a page: ${pages.map((page) => `${page.key} ${page.title}`).join(', ')}`],
  ['j  k', 'next and previous row'],
  ['Enter', 'open the row'],
  ['x', 'tick the row; with Shift and the pointer, a range'],
  ['[  ]', 'shorter and longer time in charts'],
  ['p', 'pause live values'],
  ['Esc', 'close, or clear what is ticked'],
  ['?', 'this list'],
];

function Help() {
  const pages = usePages();
  return (
    <Dialog title="Keys" onClose={() => (isHelpOpen.value = false)}>
      <dl class="keys">
        {keys(pages).map(([key, text]) => (
          <div key={key}>
            <dt>
              <kbd>{key}</kbd>
            </dt>
            <dd>{text}</dd>
          </div>
        ))}
      </dl>
    </Dialog>
  );
}

function useShortcuts(): void {
  useLayoutEffect(() => {
    let wentAt = 0;
    const press = (event: KeyboardEvent) => {
      if ((event.ctrlKey || event.metaKey) && event.key.toLowerCase() === 'k') {
        event.preventDefault();
        isPaletteOpen.value = true;
        return;
      }
      if (!isForPage(event)) return;
      if (Date.now() - wentAt < 1_500) {
        wentAt = 0;
        const page = PAGES.find((entry) => entry.key === event.key);
        if (page) {
          event.preventDefault();
          event.stopImmediatePropagation();
          return go(link(page.id));
        }
      }
      const step = (by: number) => {
        const index = RANGES.findIndex(([seconds]) => seconds === range.value);
        range.value = RANGES[Math.max(0, Math.min(RANGES.length - 1, index + by))]?.[0] ?? range.value;
      };
      const acts: Record<string, () => void> = {
        '/': () => (isPaletteOpen.value = true),
        '?': () => (isHelpOpen.value = true),
        g: () => (wentAt = Date.now()),
        p: () => (isPaused.value = !isPaused.value),
        '[': () => step(-1),
        ']': () => step(1),
      };
      const act = acts[event.key];
      if (!act) return;
      event.preventDefault();
      act();
    };
    document.addEventListener('keydown', press);
    return () => document.removeEventListener('keydown', press);
  }, []);
}
