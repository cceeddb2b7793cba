// What the management API answers, as far as the pages use it.

export interface Rate {
  rate: number;
  samples?: { sample: number; timestamp: number }[];
}

export interface Page<T> {
  items: T[];
  filtered_count: number;
  total_count: number;
}

type Rated<K extends string> = { [key in K]?: number } & { [key in `${K}_details`]?: Rate };

export type MessageStats = Rated<
  | 'publish'
  | 'publish_in'
  | 'publish_out'
  | 'confirm'
  | 'deliver_get'
  | 'ack'
  | 'redeliver'
  | 'return_unroutable'
  | 'drop_unroutable'
>;

export type Lengths = Rated<'messages' | 'messages_ready' | 'messages_unacknowledged'>;

export interface Overview {
  cluster_name: string;
  node: string;
  product_version: string;
  rabbitmq_version: string;
  /** Milliseconds; an earlier release does not tell. */
  sample_interval?: number;
  exchange_types: { name: string; description: string }[];
  object_totals: Record<'exchanges' | 'queues' | 'channels' | 'consumers' | 'connections', number>;
  message_stats: MessageStats;
  queue_totals: Lengths;
  listeners: { node: string; protocol: string; ip_address: string; port: number; tls: boolean }[];
}

export interface Consumer {
  consumer_tag: string;
  ack_required: boolean;
  active: boolean;
  activity_status: string;
  exclusive: boolean;
  prefetch_count: number;
  messages_unacknowledged: number;
  /** Of a reader of a stream: with which offset it goes on, and how many messages follow from there. */
  next_offset?: number;
  offset_lag?: number;
  arguments: Record<string, unknown>;
  queue: { name: string; vhost: string };
  channel_details: {
    connection_name: string;
    name: string;
    node: string;
    number: number;
    peer_host: string;
    peer_port: number;
    user: string;
  };
}

export type Queue = Lengths & {
  name: string;
  vhost: string;
  type: string;
  state: string;
  durable: boolean;
  auto_delete: boolean;
  exclusive: boolean;
  arguments: Record<string, unknown>;
  consumers: number;
  memory: number;
  message_bytes: number;
  policy?: string | null;
  operator_policy?: string | null;
  effective_policy_definition?: Record<string, unknown>;
  message_stats?: MessageStats;
  consumer_details?: Consumer[];
  head_message_timestamp?: number | null;
  single_active_consumer_tag?: string | null;
  /** Of a stream: the first offset that is kept, the last, files, and how far back the slowest consumer is. */
  first_offset?: number;
  committed_offset?: number;
  segments?: number;
  offset_lag?: number;
  /** The nodes that have a quorum queue or a stream, and those that are there. */
  leader?: string;
  members?: string[];
  online?: string[];
};

export interface Exchange {
  name: string;
  vhost: string;
  type: string;
  durable: boolean;
  auto_delete: boolean;
  internal: boolean;
  arguments: Record<string, unknown>;
  message_stats?: MessageStats;
  policy?: string | null;
}

export interface Binding {
  source: string;
  vhost: string;
  destination: string;
  destination_type: 'queue' | 'exchange';
  routing_key: string;
  arguments: Record<string, unknown>;
  properties_key: string;
}

export interface Connection {
  name: string;
  node: string;
  user: string;
  vhost: string;
  state: string;
  protocol: string;
  ssl: boolean;
  peer_host: string;
  peer_port: number;
  connected_at: number;
  channels: number;
  timeout: number;
  user_provided_name?: string;
  client_properties?: Record<string, unknown>;
  recv_oct_details?: Rate;
  send_oct_details?: Rate;
}

export interface Channel {
  name: string;
  number: number;
  user: string;
  vhost: string;
  state: string;
  confirm: boolean;
  transactional: boolean;
  prefetch_count: number;
  global_prefetch_count: number;
  consumer_count: number;
  messages_unacknowledged: number;
  messages_unconfirmed: number;
  connection_details: { name: string };
  message_stats?: MessageStats;
}

/** What is known of every node of a cluster: one that is away, or has just come, has said nothing else. */
export interface NodeState {
  name: string;
  running: boolean;
  /** These are missing where a broker is alone. */
  cluster_part?: 'leader' | 'voter' | 'learner' | 'non_voter' | 'outside';
  /** It answers, with data that do not go with those of the cluster. It does not count as running. */
  has_other_data?: boolean;
  cluster_address?: string;
  entries_behind?: number | null;
  /** Nodes that run and that it does not reach, or not steadily. */
  cut_from?: string[];
  /** Which of `stop_app`, `drain` and `suspend_listeners` hold. */
  closed_by?: string[];
  log_live_bytes?: number;
  /** Milliseconds of traffic at another node after which this one lets that lead. */
  balance_after?: number | null;
}

/** Another node that one reaches and hears. */
export interface ClusterLink {
  name: string;
  stats: { send_bytes_details: Rate; recv_bytes_details: Rate };
}

export interface Node extends NodeState {
  cluster_links?: ClusterLink[];
  uptime: number;
  processors: number;
  mem_used?: number;
  mem_used_details?: Rate;
  mem_limit: number;
  mem_alarm: boolean;
  disk_free?: number;
  disk_free_limit: number;
  disk_free_alarm: boolean;
  disk_free_details?: Rate;
  fd_used?: number;
  fd_total: number;
  sockets_used?: number;
  sockets_total: number;
  db_dir: string;
  log_files: string[];
  config_files: string[];
  enabled_plugins: string[];
  being_drained: boolean;
}

export interface Vhost {
  name: string;
  description?: string;
  messages?: number;
  default_queue_type?: string;
  protected_from_deletion?: boolean;
}

export interface User {
  name: string;
  tags: string[];
  limits: Record<string, number>;
  password_hash?: string;
  hashing_algorithm?: string;
}

export interface Permission {
  user: string;
  vhost: string;
  configure: string;
  write: string;
  read: string;
}

export interface TopicPermission {
  user: string;
  vhost: string;
  exchange: string;
  write: string;
  read: string;
}

export interface Policy {
  vhost: string;
  name: string;
  pattern: string;
  'apply-to': string;
  definition: Record<string, unknown>;
  priority: number;
}

export interface Attention {
  total: number;
  critical: number;
  warning: number;
  notice: number;
  /** How many there are of each kind, also of those that are not among the items. */
  kinds: Record<string, number>;
  items: AttentionItem[];
}

export interface AttentionItem {
  severity: 'critical' | 'warning' | 'notice';
  kind: string;
  title: string;
  why: string;
  since: number;
  target: { kind: string; vhost: string | null; name: string };
  action: string;
}

export interface Message {
  position: number;
  state: 'ready' | 'unacked';
  redelivered: boolean;
  arrived: number | null;
  exchange: string;
  routing_key: string;
  properties: Properties;
  payload: string;
  payload_encoding: 'string' | 'base64';
  payload_bytes: number;
  truncated: boolean;
  consumer_tag?: string;
  delivered?: number;
}

export interface Properties {
  content_type?: string;
  headers?: Record<string, unknown>;
  timestamp?: number;
  [name: string]: unknown;
}

export interface Peeked {
  messages: Message[];
  looked_at: number;
  cursor: string | null;
}

export interface Death {
  count: number;
  reason: string;
  queue: string;
  time: number;
  exchange: string;
  'routing-keys': string[];
}

export interface Redrive {
  id: number;
  vhost: string;
  queue: string;
  to: 'origin' | { queue: string } | { exchange: string; routing_key?: string };
  state: 'running' | 'paused' | 'done' | 'cancelled' | 'failed' | 'dry_run';
  rate: number;
  limit: number | null;
  user: string;
  started: number;
  ended: number | null;
  looked_at: number;
  moved: number;
  skipped: number;
  failed: number;
  queues: { queue: string; count: number }[];
  log: { at: number; text: string }[];
}

export interface RouteBinding {
  destination_type: 'queue' | 'exchange';
  destination: string;
  routing_key: string;
  arguments: Record<string, unknown>;
  why: string;
}

export interface Route {
  routed: boolean;
  queues: { name: string; through: string[] }[];
  exchanges: {
    name: string;
    type: string;
    reached_from: string | null;
    reached_by: 'publish' | 'binding' | 'alternate';
    alternate_exchange: string | null;
    alternate_used: boolean;
    matched: RouteBinding[];
    missed: RouteBinding[];
    missed_total: number;
  }[];
  truncated: boolean;
  note: string | null;
}

export interface PolicyPreview {
  exists: boolean;
  matched: number;
  in_force: number;
  shadowed: number;
  /** Ready messages that would be too many at once. */
  dropped: number;
  changed: number;
  items: {
    kind: string;
    name: string;
    type: string;
    in_force: boolean;
    shadowed_by: { name: string; priority: number } | null;
    changes: { key: string; before: unknown; after: unknown }[];
    /** Of queues that change: those that are ready, and of them those that would leave. */
    messages?: number;
    dropped?: number;
  }[];
  shadows: { name: string; priority: number; count: number }[];
  truncated: boolean;
}
